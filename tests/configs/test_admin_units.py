"""The units for the administrators' group name what the code expects."""

from __future__ import annotations

from pathlib import Path

from novacron.system import installation
from tests.configs.test_systemd_unit import UNIT, analyze, settings

SOCKET = UNIT.with_name("novacron-admin.socket")
SERVICE = UNIT.with_name("novacron-admin@.service")


def test_the_node_brings_a_socket_that_only_the_group_can_open() -> None:
    found = settings(SOCKET)
    assert SOCKET.name in " ".join(settings()["Wants"]).split()
    assert found["ListenStream"] == [installation.ADMIN_SOCKET]
    assert found["SocketMode"] == ["0660"]
    assert found["ExecStartPost"][0].split()[-2:] == [
        installation.ADMIN_GROUP,
        installation.ADMIN_SOCKET,
    ]


def test_commands_expect_the_user_and_directory_of_the_node() -> None:
    found = settings()
    assert found["User"] == [installation.SERVICE_USER]
    assert Path("/var/lib", *found["StateDirectory"]) == installation.DATA_DIRECTORY
    assert int(found["StateDirectoryMode"][0], 8) == installation.DATA_DIRECTORY_MODE


def test_systemd_finds_nothing_wrong_with_them(tmp_path: Path) -> None:
    for unit in (SOCKET, SERVICE):
        text = unit.read_text().replace("/opt/novacron/bin/python", "/bin/true")
        (tmp_path / unit.name).write_text(text)
    result = analyze("verify", "--man=no", *map(str, tmp_path.iterdir()))
    assert (result.returncode, result.stderr) == (0, "")
