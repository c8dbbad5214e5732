"""``novacron source``: host keys, credentials, and what it prints."""

from __future__ import annotations

import io
import json
from contextlib import closing
from pathlib import Path

import pytest

from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers
from tests.cli.sources.conftest import Command
from tests.cli.sources.responses import (
    API,
    ESCAPE,
    FINGERPRINT,
    HOST_KEY,
    is_plain,
    listed_vm,
    source,
)
from tests.cli.vm.terminal import Terminal

ADD = "source add old --proxmox root@pve1"
SCAN = (f"{API}/source-host-keys", {"address": "root@pve1"})


@pytest.fixture(autouse=True)
def _answers(rest: Answers) -> None:
    found = {"host": "pve1", "port": 22, "host_key": HOST_KEY, "fingerprint": FINGERPRINT}
    rest.by_path[SCAN[0]] = (200, found)
    rest.by_path[f"{API}/sources"] = (201, source())
    rest.by_path[f"{API}/sources/old"] = (200, source())


@pytest.mark.parametrize(("answer", "status"), [(b"y\n", 0), (b"\n", 1)])
def test_a_terminal_shows_the_host_key_and_pins_it_only_after_a_yes(
    node: DataDirectory, rest: Answers, answer: bytes, status: int
) -> None:
    with closing(Terminal("--data-dir", str(node.root), *ADD.split())) as terminal:
        terminal.until(b"[y/N] ")
        assert FINGERPRINT.encode() in terminal.shown
        assert b"ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub" in terminal.shown
        terminal.type(answer)
        assert terminal.wait_exit() == status
    assert [body["host_key"] for _, body in rest.posted[1:]] == ([] if status else [HOST_KEY])


def test_a_script_must_give_the_host_key(command: Command, rest: Answers) -> None:
    status, out, err = command(f"{ADD} --json")
    assert (status, out, rest.posted) == (1, "", [SCAN])
    assert FINGERPRINT in err
    assert "--host-key" in err

    status, out, _ = command(f"{ADD} --host-key {FINGERPRINT}")
    request = {"name": "old", "kind": "proxmox", "address": "root@pve1", "host_key": FINGERPRINT}
    assert (status, rest.posted[1:]) == (0, [(f"{API}/sources", request)])
    assert "/root/.ssh/authorized_keys there:\n  ecdsa-sha2-nistp256 AAAA novacron\n" in out


def test_keys_and_passwords_are_read_as_editors_write_them(
    command: Command, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("host.pub").write_text(f"{HOST_KEY}\r\n", encoding="utf-16")
    Path("password").write_text(" two words \r\n", encoding="utf-8-sig")
    monkeypatch.setattr("sys.stdin", io.StringIO(" two words \n"))
    for file in "password", "-":
        status, out, _ = command(f"{ADD} --host-key-file host.pub --password-file {file}")
        assert (status, out) == (0, "added old, proxmox at root@pve1\n")
        sent = rest.posted.pop()[1]
        assert (sent["host_key"], sent["password"]) == (HOST_KEY, " two words ")


def test_of_a_large_known_hosts_file_only_the_keys_of_the_source_are_sent(
    command: Command, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    others = "".join(f"host{n} ssh-ed25519 AAAA{n:064}\n" for n in range(3000))
    own, revoked = "ssh-ed25519 AAAAown", "ssh-ed25519 AAAArevoked"
    text = f"pve1 {revoked}\n{others}pve? {own}\n@revoked * {revoked}\n"
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    assert command(f"{ADD} --host-key-file -")[0] == 0
    assert rest.posted.pop()[1]["host_key"] == own

    Path("known_hosts").write_text(text)
    assert command("source edit old --host-key-file known_hosts")[0] == 0
    assert rest.patched.pop()[1] == {"host_key": own}

    Path("known_hosts").write_text(others)
    status, _, err = command(f"{ADD} --host-key-file known_hosts")
    assert (status, rest.posted) == (1, [])
    assert "no key for pve1" in err


def test_a_private_key_is_not_sent_as_a_host_key(command: Command, rest: Answers) -> None:
    Path("key").write_text("-----BEGIN OPENSSH PRIVATE KEY-----\n")
    status, _, err = command(f"{ADD} --host-key-file key")
    assert (status, rest.posted) == (1, [])
    assert ".pub" in err


def test_an_edit_sends_only_what_changes(command: Command, rest: Answers) -> None:
    assert command("source edit old")[0] == command("source edit old --new-host-key")[0] == 1
    assert rest.patched == []
    status, out, _ = command("source edit old --generate-key --host pve2")
    assert rest.patched == [(f"{API}/sources/old", {"address": "pve2", "generate_key": True})]
    assert (status, "ecdsa-sha2-nistp256 AAAA" in out) == (0, True)


def test_the_vms_are_listed_with_their_losses_and_needs(command: Command, rest: Answers) -> None:
    shop = listed_vm(not_carried_over=["the sound card"], needs=["a network for vmbr0"])
    listing = {"source": "old", "vms": [shop, listed_vm("db", id="101", imported_as="db")]}
    rest.by_path[f"{API}/sources/old/vms"] = (200, listing)
    assert command("source list old")[1] == (
        "NAME  ID   STATE    VCPUS  MEMORY   DISKS     NETWORKS  IMPORTED AS\n"
        "shop  100  running  2      2.0 GiB  16.0 GiB  vmbr0     -\n"
        "db    101  running  2      2.0 GiB  16.0 GiB  vmbr0     db\n"
        "\nshop\n  not carried over:\n    the sound card\n  needs:\n    a network for vmbr0\n"
    )
    assert json.loads(command("source list old --json")[1]) == listing


def test_a_failed_login_fails_the_check(command: Command, rest: Answers) -> None:
    login = {"works": False, "problem": "pve1 refused the key"}
    rest.by_path[f"{API}/sources/old?check=true"] = (200, source(login=login))
    assert command("source show old")[0] == 0
    status, out, _ = command("source show old --check")
    assert (status, "fails: pve1 refused the key" in out) == (1, True)


def test_a_sources_text_does_not_control_the_terminal(command: Command, rest: Answers) -> None:
    texts = dict.fromkeys(("tags", "networks", "needs", "not_carried_over"), (ESCAPE,))
    vm = listed_vm(ESCAPE, id=ESCAPE, state=ESCAPE, **texts)
    rest.by_path[f"{API}/sources/old/vms"] = (200, {"source": "old", "vms": [vm, vm]})
    one = dict.fromkeys(("source_vm", "vm", "node", "state", "problem"), ESCAPE)
    shown = source(imports=[one | {"expires_at": None}], login={"works": False, "problem": ESCAPE})
    rest.by_path[f"{API}/sources/old"] = (200, shown)
    for line in "source list old", "source show old":
        out = command(line)[1]
        assert "title" in out
        assert is_plain(out), line
