"""Makes three stored nodes with VMs by using the release: ``python -m tests.compat.vms.make``.

Run it as root in a checkout of the release. It writes ``data/vms/<release>.tar.gz``, and beside it
``<release>.json`` with what every later release must find there.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from novacron.data_directory import DataDirectory
from novacron.security.keys.keyring import Keyring
from novacron.security.pki.authority import Authority
from tests.compat.enclosure import ROOT, run_enclosed
from tests.compat.stored_data import STORED_VMS, expectations, pack, release_name, run_on
from tests.compat.stored_nodes import StoredNode, killed_at_the_end
from tests.compat.vms.cluster import (
    IMAGE_PORT,
    NAMES,
    SITE_FILE,
    image_server,
    qemu_version,
    running,
    serving_voters,
    start_together,
)
from tests.compat.vms.guest import build_image, next_report
from tests.compat.vms.hosts import SWITCH_ADDRESS, connect_hosts, host_address
from tests.compat.vms.make_site import apply_site, save_ceph_pool, use_vault
from tests.waiting import wait_until

CENTURY_DAYS = 36500
SMALL = ("--image", "guest", "--memory", "64M")
SNAPSHOT_TICKS = 20
"""What the guest has counted at least when its memory is saved."""


def common_sections(node: StoredNode, seed: StoredNode) -> dict[str, dict[str, Any]]:
    listen = {"listen_address": host_address(node)}
    return {
        "system": {"data_dir": str(node.data), "name": node.name},
        "resources": {"enforce": "warn"},
        "security": {"certificate_days": 825, "ca_days": CENTURY_DAYS, "key_rotation_days": 3650},
        "api": {"tls": "on", **listen},
        "network": {"seeds": [] if node is seed else [f"{host_address(seed)}:7401"], **listen},
        "vm": {
            # Every host has emulation, and saved memory fits only the accelerator that saved it.
            "accelerator": "tcg",
            "reserved_memory_bytes": 0,
            "reserved_disk_bytes": 0,
        },
    }


def configure(node: StoredNode, seed: StoredNode) -> None:
    sections = common_sections(node, seed)
    sections["vm"]["pools"] = {"second": str(node.files)}
    # So that tasks queue up behind the download that stalls.
    sections["orchestration"] = {"parallel_tasks": 1}
    node.configuration.write_text(json.dumps(sections, indent=1) + "\n")
    node.files.mkdir()


def form_cluster(a: StoredNode, *others: StoredNode) -> None:
    a.run("pki", "init", "--name", "cluster-a")
    a.start()
    for node in others:
        token = a.run("token", "create", "--role", "node", "--ttl", "10m")
        node.run("join", a.addresses["rest"], "--token", token)
    start_together(*others)
    wait_until(lambda: len(serving_voters(a)) == len(NAMES), every=0.5)


def make_web(node: StoredNode) -> int:
    """A VM with every kind of PCI device that boots three times, with a snapshot after each of the
    first two. Returns what its guest had counted before its memory was saved."""
    key = Ed25519PrivateKey.generate().public_key()
    node.run(
        *("vm", "create", "web", *SMALL, "--on", node.name, "--no-start"),
        *("--display", "vnc", "--publish", "8080:80", "--restart", "always"),
        *("--ssh-key", key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()),
    )
    # The disk that goes again leaves a gap: slots do not follow from the order of the disks.
    node.run("vm", "disk", "add", "web", "gap", "1M")
    node.run("vm", "disk", "add", "web", "data", "2M", "--pool", "second")
    node.run("vm", "disk", "remove", "web", "gap")
    node.run("vm", "start", "web")
    wait_until(lambda: next_report(running(node, "web")).ticks >= SNAPSHOT_TICKS)
    ticks = next_report(running(node, "web")).ticks
    for snapshot in (["with-memory"], ["disks-only", "--no-memory"]):
        node.run("vm", "snapshot", "web", *snapshot)
        node.run("vm", "stop", "web", "--force")
        node.run("vm", "start", "web")
        next_report(running(node, "web"))
    return ticks


def make_replicated(node: StoredNode, name: str, *options: str) -> None:
    """A VM that has booted once, and whose replica knows that."""
    node.run("vm", "create", name, *SMALL, "--on", node.name, "--replicate", "2s", *options)
    next_report(running(node, name))
    booted_at = time.time()
    wait_until(
        lambda: (node.ask(f"vms/{name}")["replica"]["copied_at"] or 0) > booted_at, every=0.2
    )
    node.run("vm", "edit", name, "--replicate", "1h")


def pool_names(node: StoredNode) -> list[str]:
    return [one["name"] for one in node.ask("pools")["pools"]]


def leave_tasks(node: StoredNode) -> None:
    """A download that is under way, and tasks of other kinds that wait behind it. None may have a
    deadline, as `vm create` has: it would be over by the time the archive is opened."""
    node.run("image", "import", f"http://{SWITCH_ADDRESS}:{IMAGE_PORT}/fetched.raw", "--no-wait")
    node.run("vm", "clone", "web", "web-2", "--snapshot", "disks-only", "--start", "--no-wait")
    node.run("vm", "disk", "resize", "idle", "root", "3M", "--no-wait")
    node.run("vm", "snapshot", "idle", "queued", "--no-wait")


def prolong_certificates(a: StoredNode, *others: StoredNode) -> None:
    """No setting gives a node a certificate for more than 825 days, which the archive has to outlive.
    So the release's authority certifies the same keys and names again."""
    data = DataDirectory(a.data)
    keyring = Keyring(data)
    keyring.open(create=False)
    authority = Authority(data, keyring, CENTURY_DAYS)
    for node in (a, *others):
        path = node.data / "pki" / "node.pem"
        old = x509.load_pem_x509_certificates(path.read_bytes())[0]
        names = old.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        hosts = [
            str(host)
            for kind in (x509.DNSName, x509.IPAddress)
            for host in names.get_values_for_type(kind)
        ]
        begins = old.not_valid_before_utc.timestamp()
        new = authority.certify(
            old.public_key(), node.id, hosts, CENTURY_DAYS, begins, 0, holder=node is a
        )
        old_pem, new_pem = old.public_bytes(Encoding.PEM), new.public_bytes(Encoding.PEM)
        path.write_bytes(path.read_bytes().replace(old_pem, new_pem))


def make() -> dict[str, Any]:
    """Use the release below ROOT. Its QEMUs and etcds end with the enclosure, as in a power cut."""
    with image_server(stalls=True), killed_at_the_end(*NAMES) as (a, b, c):
        connect_hosts(a, b, c)
        for node in (a, b, c):
            configure(node, a)
        form_cluster(a, b, c)
        image = build_image(ROOT / "guest.raw")
        for node in (a, b, c):
            node.run("image", "import", str(image), "--kind=disk")
        apply_site(a, c)
        ticks = make_web(a)
        site = use_vault(c)
        a.run("vm", "create", "idle", *SMALL, "--on", a.name, "--no-start", "--after", "web")
        b.stop()
        save_ceph_pool(b)
        b.start()
        wait_until(lambda: all("fast" in pool_names(node) for node in (a, b, c)), every=0.5)
        make_replicated(b, "db", "--on-node-loss", "restart")
        make_replicated(c, "mail")
        b.run("node", "cordon", "--reason", "new disks")
        leave_tasks(a)
        unfinished = [one for one in a.ask("tasks")["tasks"] if one["state"] != "done"]
        assert sorted(one["state"] for one in unfinished) == ["running", *["waiting"] * 3]
    prolong_certificates(a, b, c)
    tasks = [one["id"] for one in unfinished]
    return {"qemu": qemu_version(), "ticks": ticks, "tasks": tasks, "site": site}


def drop_logs(directory: Path) -> None:
    """They take space and name the host that made them. etcd's spare log file is 64 MB of zeros."""
    for logs in directory.glob("*/log"):
        shutil.rmtree(logs)
    for pattern in ("*/**/wal/*.tmp", "*/vm/**/qemu.log", "*/vm/launcher.log"):
        for path in directory.glob(pattern):
            path.unlink()


def main() -> None:
    archive = STORED_VMS / f"{release_name()}.tar.gz"
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        made = json.loads(run_enclosed(directory, "tests.compat.vms.make", "--make"))
        drop_logs(directory)
        nodes = sorted(path.name for path in directory.glob("node-*"))
        pack(archive, directory, [*nodes, "safe", SITE_FILE.name])
    expected = expectations(archive)
    expected.write_text(json.dumps({"made": made}))
    known = run_on(archive, "tests.compat.vms.look")
    expected.write_text(json.dumps({"made": made, "known": known}, indent=1) + "\n")


if __name__ == "__main__":
    if sys.argv[1:] == ["--make"]:
        print(json.dumps(make()))
    else:
        main()
