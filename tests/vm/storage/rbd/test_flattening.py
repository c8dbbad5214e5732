"""librbd reads a removed parent as zeros if it has missed the flatten that freed it."""

import pytest
import trio

from novacron.vm.errors import VmConflictError
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools
from novacron.vm.storage.rbd.server import server_of
from novacron.vm.storage.volumes import Volume, new_name
from tests.vm.disk_files import ready_pools
from tests.vm.storage.rbd.pools import ceph_settings
from tests.vm.storage.volume_owner import BLOCK, VM, Owner

pytestmark = pytest.mark.slow

FAR = 128  # a block in the third RADOS object


@pytest.fixture
async def owner(ceph, data_directory):
    """A VM that was rolled back, so that its image is a clone, whose parent has all the data."""
    pools = await ready_pools(data_directory)
    saved = SavedRbdPools(data_directory, pools)
    await saved.save("fast", await ceph_settings(ceph))
    try:
        made = await Owner(driver_for(pools, "fast"), blocks=192).create()
        await made.write(FAR, 1, 7)
        await made.restore(await made.snapshot())
        yield made
    finally:
        await saved.servers["fast"].remove_all("machines/")
        await saved.close()


async def delete_snapshots(owner, names):
    for name in names:
        await owner.delete_snapshot(name)


def snapshots_of(owner):
    return sorted(owner.needed() - {owner.disk})


async def far_block_in_guest(owner):
    """Copy the block with QEMU's open image, as qemu-io's output does not reach the monitor."""
    copy = owner.guest.directory / "copy"
    job = {"job-id": "copy", "device": "disk-root", "target": str(copy), "sync": "full"}
    await owner.guest.execute("drive-backup", job | {"format": "raw"}, within=60)
    while await owner.guest.execute("query-jobs"):
        await trio.sleep(0.05)
    return set(copy.read_bytes()[FAR * BLOCK :][:BLOCK])


async def test_a_running_vm_keeps_its_data_when_its_oldest_snapshot_is_deleted(owner):
    oldest = snapshots_of(owner)
    await owner.restore(await owner.snapshot())
    async with owner.running():
        await delete_snapshots(owner, oldest)
        assert await far_block_in_guest(owner) == {7}
    owner.check()
    assert not await owner.driver.has_unmerged_overlays(VM, owner.needed())
    server = server_of(owner.driver.pool)
    for entry in (await server.index.list("machines/")).values():
        assert await server.call("ancestors", entry.image, entry.snapshot) == []


@pytest.mark.parametrize("reader", ["guest", "export"])
async def test_a_clone_keeps_its_data_when_a_snapshot_of_its_original_is_deleted(owner, reader):
    driver, clone = owner.driver, Owner(owner.driver)
    clone.disk = new_name("0b", "root")
    await driver.copy_disk_from(clone.disk, Volume("fast", owner.disk))
    if reader == "guest":
        async with clone.running():
            await delete_snapshots(owner, snapshots_of(owner))
            assert await far_block_in_guest(clone) == {7}
    else:
        async with driver.open_export(clone.disk) as export:
            await export.read(0, BLOCK)
            await delete_snapshots(owner, snapshots_of(owner))
            found = set(await export.read(FAR * BLOCK, BLOCK))
        assert found == {7}
    assert not await driver.has_unmerged_overlays(VM, owner.needed())
    await driver.delete_vm("0b")
    assert await driver.has_unmerged_overlays(VM, owner.needed())
    await driver.merge_unneeded_overlays(VM, owner)
    assert not await driver.has_unmerged_overlays(VM, owner.needed())
    owner.check()


async def test_an_export_fails_if_its_image_is_flattened(owner):
    oldest, frozen = snapshots_of(owner), await owner.snapshot()
    with pytest.raises(VmConflictError, match="flattened"):
        async with owner.driver.open_export(frozen) as export:
            await export.read(0, BLOCK)
            await delete_snapshots(owner, oldest)


async def test_an_export_outlasts_a_rollback_that_empties_its_images_head(owner):
    frozen = await owner.snapshot()
    async with owner.driver.open_export(frozen) as export:
        await export.read(0, BLOCK)
        left = owner.disk
        await owner.restore(frozen)
        await owner.delete_snapshot(left)
        assert set(await export.read(FAR * BLOCK, BLOCK)) == {7}
    assert len(await owner.driver.export_basis(owner.disk)) == 2


async def test_a_flatten_does_not_make_the_next_round_a_full_one(owner):
    oldest = snapshots_of(owner)
    await owner.driver.add_bitmap(owner.disk, "round")
    await owner.write(1, 1, 9)
    await delete_snapshots(owner, oldest)
    assert await owner.driver.export_basis(owner.disk) == ()
    frozen = await owner.snapshot()
    async with owner.driver.open_export(frozen, "round") as changes:
        found = await changes.extents(0, len(owner.expected[frozen]))
    # Ceph counts a new object as changed from its start. The parent's data at FAR is not among it.
    assert [one.offset + one.length for one in found] == [2 * BLOCK]
