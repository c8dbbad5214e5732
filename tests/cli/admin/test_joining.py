"""A started node joins a cluster by the manual, then exchanges files from a home with it."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.admin.host import MEMBER, NODE, Host, boot
from tests.waiting import DEADLINE


@pytest.fixture(scope="module")
def inbox(host: Host) -> Iterator[Path]:
    """Joins the node "first"; yields where that keeps the files it is sent."""
    data = host.top / "first"
    data.mkdir(0o700)
    os.chown(data, NODE, NODE)
    settings = json.loads(host.configuration.read_text()) | {"system": {"name": "first"}}
    (host.top / "first.yaml").write_text(json.dumps(settings))
    (host.top / "first.yaml").chmod(0o644)
    first = boot(data, host.top / "first.yaml", NODE)
    try:
        addresses = json.loads((data / "ready.json").read_text())["addresses"]
        create = ("token", "create", "--role", "node", "--output", "join.token")
        host.ok("sudo", *create, "--data-dir", str(data))
        join = ("join", addresses["rest"], "--token-file", "join.token")
        assert "systemctl stop novacron" in host.run("sudo", *join).err
        host.ok("member", "stop")
        assert host.node is not None
        host.node.wait(DEADLINE)
        for who in ("sudo", "member"):
            assert "systemctl start novacron" in host.run(who, "status").err
            assert "systemctl start novacron" in host.ok(who, *join)
        host.configure(seeds=[addresses["peer"]])
        host.start()
        (host.top / "peer").write_text(addresses["peer"])
        yield data / "transfers"
    finally:
        first.terminate()
        first.wait(DEADLINE)


@pytest.mark.slow
@pytest.mark.parametrize("who", ["sudo", "member"])
def test_files_go_from_a_home_to_another_node_and_back(host: Host, inbox: Path, who: str) -> None:
    peer = (host.top / "peer").read_text()
    disk = host.write(f"{who}.img", b"data")
    os.truncate(disk, 2**26)
    os.utime(disk, ns=(10**18 + 1, 10**18 + 1))
    host.ok(who, "send", disk.name, f"{peer}:{who}/")
    assert (inbox / who / disk.name).read_bytes() == disk.read_bytes()

    host.ok(who, "receive", f"{peer}:{who}/{disk.name}", f"{who}.back")
    host.ok(who, "receive", "-r", f"{peer}:{who}", "new/")
    for back in (host.home / f"{who}.back", host.home / "new" / who / disk.name):
        assert back.read_bytes() == disk.read_bytes()
        assert back.stat().st_mtime_ns == 10**18 + 1
        assert back.stat().st_blocks * 512 < 2**25

    again = ("receive", f"{peer}:{who}/{disk.name}", f"{who}.back")
    assert "--overwrite" in host.run(who, *again).err
    host.ok(who, *again, "--overwrite")
    assert "--detach" in host.run(who, "send", "--detach", disk.name, f"{peer}:").err
    assert host.strangers() == []
    assert not list((host.data / "staging").iterdir())


def test_names_keep_their_bytes_through_the_admin_socket(host: Host, inbox: Path) -> None:
    peer, latin_1 = (host.top / "peer").read_text(), os.fsdecode(b"\xfc")
    host.write(latin_1, b"data")
    host.ok("member", "send", latin_1, f"{peer}:ü")
    assert (inbox / "ü").read_bytes() == b"data"
    host.ok("member", "receive", f"{peer}:ü", f"{latin_1}.back")
    assert (host.home / f"{latin_1}.back").read_bytes() == b"data"


def test_a_link_in_a_directory_is_left_out_and_named(host: Host, inbox: Path) -> None:
    (host.home / "tree").mkdir()
    host.write("tree/file", b"content")
    (host.home / "tree/link").symlink_to("file")
    for name in ("tree", "tree/link"):
        os.lchown(host.home / name, MEMBER, MEMBER)
    result = host.run("member", "send", "-r", "tree", f"{(host.top / 'peer').read_text()}:")
    assert (result.status, "tree/link" in result.err) == (1, True)
    assert os.listdir(inbox / "tree") == ["file"]


@pytest.mark.slow
def test_a_backup_from_a_home_is_restored(host: Host, inbox: Path) -> None:
    host.ok("member", "database", "backup", "saved.ncb")
    host.ok("sudo", "stop")
    assert host.node is not None
    host.node.wait(DEADLINE)
    for who in ("sudo", "member"):
        host.ok(who, "database", "restore", "saved.ncb", "--yes")
    assert host.strangers() == []
    host.start()
