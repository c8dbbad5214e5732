"""Whose rights a command uses on an installed host, and whom the audit log names."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from novacron.data_directory import DataDirectory
from novacron.files.lock import DataDirectoryUnusableError, check_owner
from novacron.system import exits, installation
from tests.cli.admin.host import MEMBER, NODE, Host
from tests.waiting import DEADLINE


@pytest.mark.parametrize(
    ("who", "name"), [("sudo", "root (sudo by alice)"), ("member", str(MEMBER))]
)
def test_the_audit_log_names_the_person(host: Host, who: str, name: str) -> None:
    host.ok(who, "token", "create", who, "--role", "viewer")
    host.ok(who, "node", "uncordon")
    records = json.loads(host.ok(who, "audit", "show", "--json"))["records"]
    assert [one["actor"] for one in records if one["action"] == "token.create"][-1] == f"cli:{name}"
    assert records[-1]["details"]["user"] == name
    assert f"for {name}" in host.ok(who, "audit", "show", "--last", "1")


def test_root_follows_no_link_of_the_nodes_user(host: Host) -> None:
    private = host.top / "private"
    private.mkdir(0o700)
    (private / "file").write_text("only for root")
    links = {host.data / "log/novacron.log.1": private / "file", host.data / "away": private}
    for link, target in links.items():
        link.symlink_to(target)
        os.lchown(link, NODE, NODE)
    (host.top / "alias").symlink_to(host.data / "away")
    try:
        for arguments in (
            ["logs", "--lines", "all"],
            ["image", "import", f"{host.data}/away/file"],
            ["image", "import", f"{host.top}/alias/file"],
            ["database", "backup", f"{host.data}/away/new"],
        ):
            result = host.run("sudo", *arguments)
            assert (result.status, "only for root" in result.out) == (1, False), arguments
            assert "Permission denied" in result.err
    finally:
        for link in links:
            link.unlink()
    assert os.listdir(private) == ["file"]


def test_a_file_belongs_to_whoever_can_write_to_its_directory(host: Host) -> None:
    for directory, owner in ((host.home, MEMBER), (host.top, 0), (host.data, NODE)):
        host.ok("sudo", "database", "backup", str(directory / "owned.ncb"))
        assert (directory / "owned.ncb").stat().st_uid == owner


def test_a_member_gets_no_rights_of_root(host: Host) -> None:
    assert host.run("member", "audit", "export", "--output", str(host.top / "new")).status == 1
    assert not (host.top / "new").exists()
    host.ok("sudo", "database", "backup", str(host.top / "roots.ncb"))
    result = host.run("member", "database", "restore", str(host.top / "roots.ncb"))
    assert "ermission" in result.err


@pytest.mark.parametrize("who", ["sudo", "member"])
def test_options_before_the_command_change_no_rights(host: Host, who: str) -> None:
    assert "novacron" in host.ok(who, "--data-dir", str(host.data), "logs", "--json")


def test_an_interrupt_reaches_a_command_in_the_service(host: Host) -> None:
    assert host.run("member", "logs", "--follow", interrupt=True).status == exits.INTERRUPTED


def test_root_boots_no_node_on_another_users_data(host: Host) -> None:
    command = [sys.executable, "-m", "novacron", "boot", "--data-dir", str(host.data)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert (result.returncode, "Refusing to boot" in result.stderr) == (1, True)


def test_a_boot_on_the_services_data_points_to_systemctl(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(installation, "DATA_DIRECTORY", host.data)
    monkeypatch.setattr(installation, "UNIT_DIRECTORIES", (str(host.top),))
    with pytest.raises(DataDirectoryUnusableError, match="systemctl start novacron"):
        check_owner(DataDirectory(host.data))
