"""Dropping a backing file copies its data, and nothing of a large disk's holes."""

import pytest

from novacron.units import GIB, MIB
from novacron.vm.storage import nbd
from novacron.vm.storage.volumes import Volume, new_name
from tests.vm.disk_files import imported, qcow2_disk, raw_disk
from tests.vm.storage.sparse_disks import TIB, Reference, qemu_io
from tests.vm.storage.volume_owner import VM, Owner


@pytest.fixture
def copied(monkeypatch):
    """The length of each range that was read from a backing file."""
    copy_on_read, lengths = nbd.Export.copy_on_read, []

    async def note(export, offset, length):
        lengths.append(length)
        await copy_on_read(export, offset, length)

    monkeypatch.setattr(nbd.Export, "copy_on_read", note)
    return lengths


async def write(owner, reference, *commands):
    await qemu_io(owner.driver.blockdev(owner.disk), *commands)
    reference.note(*commands)


async def test_a_stopped_merge_into_the_overlay_copies_only_data(driver, tmp_path, copied):
    owner, reference = Owner(driver), Reference(tmp_path / "reference")
    await driver.create(owner.disk, 8 * TIB)
    await write(owner, reference, "write -P 1 0 1M", "write -P 2 7T 1M")
    snapshot = await owner.snapshot()
    await write(owner, reference, "write -P 3 512K 8M")
    await driver.add_bitmap(owner.disk, "backup-1")
    await owner.delete_snapshot(snapshot)
    assert await driver.list_vm_volumes(VM) == {owner.disk: ""}
    await reference.assert_equals(driver.blockdev(owner.disk))
    assert sum(copied) == 3 * MIB // 2
    assert await driver.used_bytes([owner.disk]) < 11 * MIB
    assert await driver.bitmaps(owner.disk) == {"backup-1"}


async def test_a_stopped_merge_keeps_the_zeros_that_hide_older_data(driver, tmp_path, copied):
    owner, reference = Owner(driver), Reference(tmp_path / "reference")
    await driver.create(owner.disk, 16 * GIB)
    await write(owner, reference, "write -P 1 0 4M", "write -P 1 15G 1M")
    oldest = await owner.snapshot()
    await write(owner, reference, "write -z -u 1M 1G", "write -P 2 9G 1M")
    snapshot = await owner.snapshot()
    await driver.resize(owner.disk, 8 * TIB)
    await write(owner, reference, "write -P 3 7T 8M")
    await owner.delete_snapshot(snapshot)
    assert await driver.list_vm_volumes(VM) == {oldest: "", owner.disk: oldest}
    await reference.assert_equals(driver.blockdev(owner.disk))
    assert sum(copied) == 4 * MIB
    assert await driver.used_bytes([owner.disk]) < 11 * MIB


@pytest.mark.parametrize("make_image", [raw_disk, qcow2_disk])
async def test_a_clone_copies_only_the_data_above_its_image(
    pools, driver, tmp_path, copied, make_image
):
    image = await imported(pools, make_image(tmp_path / "image"), "local")
    owner, reference = Owner(driver), Reference(tmp_path / "reference")
    reference.note(f"write -s {raw_disk(tmp_path / 'content')} 0 8M")
    await driver.create_disk_from_image(owner.disk, image, GIB)
    await write(owner, reference, "write -z -u 1M 64K", "write -P 1 512M 1M")
    await owner.snapshot()
    await driver.resize(owner.disk, 8 * TIB)
    await write(owner, reference, "write -P 2 7T 1M")
    clone = new_name("0b", "root")
    await driver.copy_disk_from(clone, Volume("local", owner.disk), image)
    assert (await driver.info(clone)).backing.startswith("images/")
    await reference.assert_equals(driver.blockdev(clone))
    assert sum(copied) == 2 * MIB + 64 * 1024
