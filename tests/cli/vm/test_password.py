"""The password of a Windows VM, from a file as people save it to the node that seals it."""

import io
import sys

import pytest

from novacron.cli.stored import ArgumentError
from novacron.cli.vm.create import create_vm
from novacron.cli.vm.password import is_complex, read_password_file
from novacron.cli.vm.show import show_vm_details
from tests.api.operations.test_every_operation import upload
from tests.cli.declarative.real_cluster import in_thread, real_cluster

PASSWORD = "Correct-Horse-7"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["", "\n", "\r\n", "\r\n \r\n"])
def test_the_file_is_read_however_it_was_saved(tmp_path, encoding, end):
    (tmp_path / "file").write_bytes(f"Grüße 1{end}".encode(encoding))
    assert read_password_file(tmp_path / "file") == "Grüße 1"


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (None, "no such file"),
        (b"\n", "none"),
        (b"Horse\nb", "several"),
        (b"Horse\xfc", "UTF-8"),
        (b"Horse \r\n", "ends with a space"),
    ],
)
def test_an_error_names_the_cause_and_not_the_password(tmp_path, content, cause):
    path = tmp_path / ("file" if content else PASSWORD)
    if content:
        path.write_bytes(content)
    with pytest.raises(ArgumentError, match=cause) as refusal:
        read_password_file(path)
    assert "Horse" not in str(refusal.value)


def test_complexity_is_that_of_windows():
    assert [*map(is_complex, ("horse-7", "Horse7", "horse7", "HORSE horse"))] == [1, 1, 0, 1]


def walk(cluster, folder, capsys):
    (folder / "password").write_text(PASSWORD)
    (folder / "setup.ps1").write_bytes("exit 0\r\n".encode("utf-16"))
    hardware = {"os": "windows", "firmware": "bios", "tpm": False, "memory": "64M"}
    files = {"password_file": "password", "user_data_file": "setup.ps1"}
    site = {"vms": {"dc": hardware | files | {"state": "stopped", "image": "one", "rebuild": True}}}
    shown = cluster.apply(site, "--dry-run") + cluster.apply(site)
    assert cluster.ask("vms/dc")["password_in_seed"]
    assert cluster.ask("vms/dc/cloud-init")["user_data"] == "#ps1_sysnative\nexit 0\n"
    assert not cluster.ask("vms/dc", "PATCH", forget_password=True)["password_in_seed"]
    site["vms"]["dc"]["image"] = "two"
    shown += cluster.apply(site, "--yes")
    assert cluster.ask("vms/dc")["password_in_seed"]
    (folder / "password").unlink()
    assert "nothing to change" in cluster.apply(site)
    site["vms"]["new"] = site["vms"]["dc"].copy()
    assert "no such file" in str(cluster.attempt(site).error)

    options = "--os windows --bios --memory 64M --image one --no-start --password-file -"
    assert create_vm(cluster._parse("vm", "create", "app", *options.split())) == 0
    show_vm_details(cluster._parse("vm", "show", "app"))
    shown += "".join(capsys.readouterr()) + cluster.as_yaml("app")
    assert ["password_in_seed", "yes"] in [
        one.replace(":", "").split() for one in shown.split("\n")
    ]
    assert PASSWORD not in f"{shown}{cluster.ask('tasks')}{cluster.ask('audit')}"


@pytest.mark.slow
async def test_a_file_and_the_command_leave_it_nowhere_in_clear(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(f"{PASSWORD}\r\n".encode())))
    async with real_cluster(tmp_path) as cluster:
        for name in ("one", "two"):
            await upload(cluster.node, name)
        await in_thread(lambda cluster: walk(cluster, tmp_path, capsys), cluster)
        files = [one for one in tmp_path.rglob("*") if one.is_file()]
        assert any(one.name == "seed.iso" for one in files)
        assert [one for one in files if PASSWORD.encode() in one.read_bytes()] == []
