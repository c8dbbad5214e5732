"""A local disk that a hypervisor has open is not uploaded."""

import subprocess

import pytest

from novacron.cli.storage.upload import open_file
from novacron.errors import VmConflictError
from tests.vm.disk_files import opened_by_qemu, qemu_img


@pytest.mark.parametrize("format", ["raw", "qcow2"])
def test_a_disk_is_either_written_by_qemu_or_uploaded(format, tmp_path):
    qemu_img("create", "-f", format, disk := tmp_path / "disk", "1M")
    write = ["qemu-io", "-f", format, "-c", "write 0 512", disk]
    with opened_by_qemu(disk, format), pytest.raises(VmConflictError):
        open_file(str(disk), "import")
    with opened_by_qemu(disk, format, "-r"):
        open_file(str(disk), "import")[0].close()
    with open_file(str(disk), "import")[0]:
        open_file(str(disk), "import")[0].close()  # This must not release the first one's lock.
        assert b"lock" in subprocess.run(write, capture_output=True).stderr
    subprocess.run(write, capture_output=True, check=True)


@pytest.mark.parametrize("name", ["shop.vmdk", "shop-flat.vmdk", "shop-s002.vmdk"])
def test_a_vmdk_is_refused_while_vmware_has_locked_it(name, tmp_path):
    (disk := tmp_path / name).write_bytes(b"data")
    (lock := tmp_path / "shop.vmdk.lck").mkdir()
    open_file(str(disk), "import")[0].close()
    (lock / "M01234.lck").touch()
    with pytest.raises(VmConflictError) as raised:
        open_file(str(disk), "import")
    assert str(lock) in raised.value.remedy
