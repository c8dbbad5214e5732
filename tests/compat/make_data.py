"""Makes a stored pair of nodes by using the release: ``python -m tests.compat.make_data``.

Run it as root in a checkout of the release, with PostgreSQL installed. It writes
``data/<release>.tar.gz`` and ``data/<release>.json``, which says what every later release must still
know of it. All it starts listens on the loopback of a network of its own.
"""

from __future__ import annotations

import hashlib
import json
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from bench.servers.postgresql import PostgreSQL
from tests.compat.enclosure import ROOT, run_enclosed
from tests.compat.stored_data import DATA, expectations, pack, release_name, run_on
from tests.compat.stored_nodes import NAMES, StoredNode, killed_at_the_end
from tests.integration.node_process import boot_once
from tests.waiting import wait_until

_YEAR = 31_622_400
_SLOW = 300_000
"""Bytes a second: so that a transfer is under way when the nodes are killed."""

_PACKED = ("node-a", "node-b", "node-a-files", "node-b-files", "node-a.json", "node-b.json")


def configure(node: StoredNode, **more: dict[str, Any]) -> None:
    """Write a configuration with values of every type; *more* sections are merged into it."""
    first = 7400 + 10 * "abc".index(node.name[-1])
    sections: dict[str, dict[str, Any]] = {
        "system": {"data_dir": str(node.data), "log_file_count": 3},
        "resources": {"enforce": "warn"},
        "boot": {"criticality": {"monitoring": "warning"}, "start_timeout": {"cache": 8.5}},
        # As long as it may be: the archive is of use until these certificates end.
        "security": {
            "certificate_days": 825,
            "ca_days": 36500,
            "key_rotation_days": 3650,
            "audit_max_bytes": 65536,
        },
        "api": {"tls": "on", "port": first},
        "network": {"port": first + 1},
        "monitoring": {"port": first + 2},
        "dwcp": {
            "mode": "datacenter",
            "amst": {
                "port": first + 3,
                "retry_for": _YEAR,
                "keep_partial": _YEAR,
                "chunk_bytes": 65536,
                "directories": [str(node.files)],
            },
            "hde": {"dedup_min_bytes": 262144, "dedup": "always", "tenant": "tenant-a"},
        },
    }
    for name, section in more.items():
        sections.setdefault(name, {}).update(section)
    node.configuration.write_text(json.dumps(sections, indent=1) + "\n")
    node.files.mkdir(exist_ok=True)


def make_tokens(node: StoredNode) -> dict[str, str]:
    """One of each kind, by name."""
    secrets = {"local": (node.data / "secrets" / "admin.token").read_text().strip()}
    for role in ("viewer", "operator", "admin"):
        secrets[role] = node.run("token", "create", role, "--role", role)
    narrow = ("--resource", "tenant:tenant-a", "--resource", f"directory:{node.files}")
    secrets["narrowed"] = node.run("token", "create", "narrowed", "--role", "operator", *narrow)
    short = ("--role", "viewer", "--ttl", "1s")
    secrets["expired"] = node.run("token", "create", "expired", *short)
    for name in ("revoked", "rotated"):
        made = node.json("token", "create", name, "--role", "operator")
        secrets[name] = made["token"]
        if name == "revoked":
            node.run("token", "revoke", made["id"])
        else:
            secrets["new"] = node.json("token", "rotate", made["id"], "--grace", "0s")["token"]
    return secrets


def share_a_database(node: StoredNode) -> str:
    """Let it use PostgreSQL for a while, for rows that only nodes with a shared database write, and
    take these home to SQLite. Returns the secret of a token that all nodes there would take."""
    with PostgreSQL(durable=False) as server:
        server.allow("hostssl all all 127.0.0.1/32 scram-sha-256", "local all all scram-sha-256")
        server.reload()
        password = ROOT / "postgresql.password"
        password.touch(mode=0o600)
        password.write_text(server.password)
        settings = {
            "hosts": [server.address],
            "password": f"file:{password}",
            "ca_certificate": str(server.ca),
        }
        configure(
            node,
            database={"engine": "postgresql", "postgresql": settings},
            security={"audit_anchor_seconds": 1},
        )
        node.run("database", "copy", "--from", "sqlite:", "--to", "postgresql")
        node.start()
        secret = node.run("token", "create", "cluster", "--role", "operator", "--cluster")
        wait_until(lambda: bool(node.ask("audit/anchors")["anchors"]), every=0.1)
        node.stop()
        node.run("database", "backup", str(ROOT / "shared.ncb"))
    configure(node)
    node.run("database", "restore", str(ROOT / "shared.ncb"), "--yes", "--adopt")
    return secret


def replace_the_authority(node: StoredNode) -> None:
    for step in ("begin", "issue"):
        node.run("pki", "rotate", step)
        node.run("pki", "rotate", "status", "--wait", "1m")
    node.run("pki", "rotate", "finish")


def write_lines(path: Path, size: int) -> None:
    """Text that compresses well and has no block twice."""
    lines = [
        hashlib.sha256(b"%d" % (number // 64)).hexdigest() + f" {number:09d}\n"
        for number in range(size // 75 + 1)
    ]
    path.write_text("".join(lines)[:size])


def move_files(a: StoredNode, b: StoredNode) -> None:
    """Transfers that are done, cancelled, paused, and under way."""
    image, changed = a.files / "image-1.raw", a.files / "image-2.raw"
    write_lines(image, 1 << 20)
    changed.write_bytes(image.read_bytes().replace(b" 000005000\n", b" changed..\n"))
    write_lines(a.files / "large.raw", 6 << 20)
    (a.files / "tree/below").mkdir(parents=True)
    (a.files / "tree/below/leaf.txt").write_text("a leaf\n")
    a.run("send", str(image), f"{b.id}:image-1.raw")
    a.run("send", "-r", str(a.files / "tree"), f"{b.id}:")
    index = "hde", "index", "show"
    wait_until(lambda: bool(b.json(*index)["tenants"]), every=0.5)
    a.run("send", str(changed), f"{b.id}:image-2.raw")
    a.run("receive", f"{b.id}:image-1.raw", str(a.files / "back.raw"))
    cancelled = begin(a, b, "cancelled.raw")
    a.run("transfers", "cancel", cancelled)
    paused = begin(a, b, "paused.raw")
    a.run("transfers", "pause", paused)
    for more in range(60):  # until the audit log has a second file
        a.call("POST", f"transfers/{paused}/limit", {"limit_bps": _SLOW + more})
    begin(a, b, "interrupted.raw")


def begin(a: StoredNode, b: StoredNode, name: str) -> str:
    """A transfer of which a part has arrived."""
    wanted = {
        "direction": "send",
        "node": b.id,
        "paths": [str(a.files / "large.raw")],
        "path": name,
        "codec": "off",
        "dedup": "never",
        # Unpacked, the file has another inode than the one that was begun with.
        "on_change": "restart",
        "limit_bps": _SLOW,
    }
    status, made = a.call("POST", "transfers", wanted)
    assert status == 201, made
    transfer: str = made["id"]
    wait_until(lambda: a.ask(f"transfers/{transfer}")["bytes_done"] > 500_000, every=0.1)
    return transfer


def make() -> dict[str, Any]:
    """Use the release below ROOT, and leave there what two crashes left of it."""
    with killed_at_the_end(*NAMES, "node-c") as (a, b, c):
        for node in (a, b, c):
            configure(node)
        a.run("pki", "init", "--name", "cluster-a")
        boot_once(a.data, "--config", str(a.configuration), ports=())
        a.start()
        secrets = make_tokens(a)
        a.stop()
        secrets["cluster"] = share_a_database(a)
        a.start()
        for node in (b, c):
            token = a.run("token", "create", "--role", "node", "--ttl", "10m")
            node.run("join", a.addresses["rest"], "--token", token)
        a.run("token", "create", "--role", "node", "--ttl", "20m")  # one that nobody uses
        b.start("--set", f'network.seeds=["{a.addresses["peer"]}"]')
        a.run("keys", "rotate")
        a.run("keys", "rotate", "--master")
        a.run("certificate", "revoke", c.id, "--reason", "superseded")
        replace_the_authority(a)
        move_files(a, b)
        a.run("database", "backup", str(ROOT / "node-a.ncb"))
        records = {node.name: node.json("audit", "verify")["last_seq"] for node in (a, b)}
        time.sleep(1.5)  # the receiver notes what it has once a second
        a.kill()
        b.kill()
        for node in (a, b):
            (node.data / "log" / "novacron.log").write_text("")  # it only takes space
    return {"secrets": secrets, "records": records}


def main() -> None:
    archive = DATA / f"{release_name()}.tar.gz"
    with tempfile.TemporaryDirectory() as directory:
        made = json.loads(run_enclosed(Path(directory), "tests.compat.make_data", "--make"))
        pack(archive, Path(directory), [*_PACKED, "node-a.ncb", "shared.ncb"])
    ask(archive, made)


def ask(archive: Path, made: dict[str, Any]) -> None:
    """Write down what the release itself knows of its archive."""
    expected = expectations(archive)
    expected.write_text(json.dumps({"made": made}))
    first, second = run_on(archive, "tests.compat.stored_nodes")
    assert first == second, (first, second)
    expected.write_text(json.dumps({"made": made, "known": first}, indent=1) + "\n")


if __name__ == "__main__":
    if sys.argv[1:] == ["--make"]:
        print(json.dumps(make()))
    else:
        main()
