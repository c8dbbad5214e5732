"""The sandbox holds by itself, without the checks that come before it."""

import socket
import subprocess
from pathlib import Path

import pytest

from novacron.vm.errors import VmError, VmInvalidError
from novacron.vm.storage import qemu_img
from novacron.vm.storage.images import conversion
from tests.vm import disk_files


async def test_a_reference_that_the_checks_miss_cannot_be_opened(tmp_path, monkeypatch):
    other, disk = disk_files.raw_disk(tmp_path / "other"), tmp_path / "disk"
    disk_files.qemu_img("create", "-f", "qcow2", "-b", other, "-F", "raw", disk)
    monkeypatch.setattr(conversion, "_choose_format", lambda *_: "qcow2")
    with pytest.raises(VmInvalidError, match=r"other.*Permission denied"):
        await conversion.convert(disk, tmp_path / "target", name="disk")
    assert not (tmp_path / "target").exists()


async def test_qemu_img_gets_no_socket(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"nbd://127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(VmError, match=r"socket.*not implemented"):
            await qemu_img.run("info", url, what="read", sandbox=qemu_img.Sandbox([], []))


@pytest.mark.parametrize("command", ["/bin/chmod 777", "/bin/rm", "/usr/bin/truncate -s0"])
def test_a_readable_file_cannot_be_changed(command, tmp_path: Path):
    file = disk_files.raw_disk(tmp_path / "disk")
    before = file.stat()
    confined = qemu_img.Sandbox([file], []).wrap([*command.split(), str(file)])
    assert subprocess.run(confined, capture_output=True).returncode == 1
    assert file.stat() == before
