"""What every pool driver promises. Content is read and written through QEMU's block layer alone."""

from __future__ import annotations

import random

import pytest

from novacron.units import MIB
from novacron.vm.devices.pci import BOOT_DISK_SLOT
from novacron.vm.errors import VmCapacityError, VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import direct_io, nbd
from novacron.vm.storage.images import trailer
from novacron.vm.storage.images.file_streams import Upload
from novacron.vm.storage.images.incoming import Received
from novacron.vm.storage.images.store import accept, image_file
from novacron.vm.storage.trash import trashed_vm_directory
from novacron.vm.storage.volumes import Volume, directory_of, new_name
from tests.vm.disk_files import CONTENT, qcow2_disk
from tests.vm.storage.volume_owner import BLOCK, VM, Owner
from tests.vm.test_image_defaults import DEFAULTS

THIN_CLONES = ("directory", "rbd")
"""The drivers whose clone of an image in the same pool initially takes no space."""
WITH_SCRATCH = ("directory", "lvm", "fenced")  # The last is the simulation's directory.
CASES = []


def case(function):
    CASES.append(function)
    return function


@case
async def a_volume_is_created_once_and_deleted_any_number_of_times(driver, image):
    name = new_name(VM, "root")
    assert name != new_name(VM, "root")
    with pytest.raises(VmInvalidError):
        await driver.create(name, 0)
    assert await driver.create(name, 5 * MIB + 1) == 6 * MIB
    with pytest.raises(VmConflictError):
        await driver.create(name, MIB)
    assert (await driver.info(name)).size_bytes == 6 * MIB
    assert await driver.list_vm_volumes(VM) == {name: ""}
    for _ in range(2):
        await driver.delete(name)
    assert not await driver.exists(name)
    assert await driver.used_bytes([name]) == 0
    with pytest.raises(VmNotFoundError):
        await driver.info(name)


@case
async def scratch_space_is_writable_and_stays_within_the_pool_and_its_block(driver, image):
    async with driver.scratch(MIB) as path:
        assert (path is not None) == (driver.pool.driver_name in WITH_SCRATCH)
        if path is None:
            return
        with direct_io.opened(path, writing=True) as device:
            direct_io.write(device, CONTENT, 0)
    assert [*driver.pool.incoming.iterdir()] == []
    with pytest.raises(VmCapacityError):
        async with driver.scratch((await driver.space()).size_bytes + MIB):
            pass


@case
async def a_flattened_disk_becomes_an_independent_image_that_keeps_its_trailer(driver, image):
    owner, pools, parts = Owner(driver), driver._pools, []
    await driver.create_disk_from_image(owner.disk, image, 10 * MIB)
    end, variables = trailer.Trailer(source="VM web", defaults=DEFAULTS), CONTENT[:5000]
    async with driver.flattened(owner.disk, driver.pool, parts.append) as path:
        size_bytes = trailer.append(path, end, variables)
        new = await accept(pools, Received(driver.pool.name, path, "new", "new", "", size_bytes))
    assert (new.defaults, new.size_bytes, max(parts)) == (DEFAULTS, 10 * MIB, 1)
    assert new.file_bytes < 4 * MIB
    await driver.delete(owner.disk)
    await driver.delete_image(image.id)
    offset = trailer.variables_offset(new)
    assert await driver.read_range(image_file(new), offset, new.variables_bytes) == variables
    await driver.create_disk_from_image(name := new_name(VM, "root"), new)
    assert owner.content(name)[MIB : 2 * MIB] == CONTENT


@case
async def a_clone_has_the_content_of_its_image(driver, image):
    owner = Owner(driver)
    with pytest.raises(VmInvalidError):
        await driver.create_disk_from_image(owner.disk, image, image.size_bytes // 2)
    assert await driver.create_disk_from_image(owner.disk, image, 10 * MIB) == 10 * MIB
    assert owner.content(owner.disk)[MIB : 2 * MIB] == CONTENT
    if driver.pool.driver_name in THIN_CLONES:
        assert await driver.used_bytes([owner.disk]) < MIB
        assert await driver.vms_using_image(image_file(image)) == [VM]


@case
async def a_copy_outlives_its_original(driver, image):
    owner = Owner(driver)
    await driver.create_disk_from_image(owner.disk, image)
    owner.expected[owner.disk] = owner.content(owner.disk)
    await owner.write(17, 1, 1)
    await owner.snapshot()
    await owner.write(40, 1, 2)
    copies = {new_name("0b", "thin"): image, new_name("0b", "whole"): None}
    for name, base in copies.items():
        await driver.copy_disk_from(name, Volume(driver.pool.name, owner.disk), base)
    await driver.delete_vm(VM)
    assert not await driver.has_vm_directory(VM)
    assert {owner.content(name) for name in copies} == {owner.expected[owner.disk]}


@case
async def a_volume_grows_and_never_shrinks(driver, image):
    owner = await Owner(driver).create()
    assert await driver.resize(owner.disk, 8 * MIB) == 8 * MIB
    with pytest.raises(VmInvalidError):
        await driver.resize(owner.disk, 6 * MIB)
    async with owner.running() as guest:
        await driver.resize(owner.disk, 12 * MIB, guest)
        with pytest.raises(VmInvalidError):
            await driver.resize(owner.disk, 10 * MIB, guest)
    assert len(owner.content(owner.disk)) == 12 * MIB


async def _delete_snapshots_in_any_order(owner):
    for number, count in enumerate((30, 2, 40, 1)):
        await owner.write(number, count, number + 1)
        await owner.snapshot()
    await owner.write(50, 1, 9)
    for position in (1, 0, -2, 0):
        snapshots = [name for name in owner.expected if name != owner.disk]
        await owner.delete_snapshot(snapshots[position])
        owner.check()
        assert set(await owner.driver.list_vm_volumes(VM)) == owner.needed()
        assert not await owner.driver.has_unmerged_overlays(VM, owner.needed())
    await owner.write(51, 1, 10)


@case
async def snapshots_of_a_stopped_vm_keep_their_content(driver, image):
    owner = await Owner(driver).create()
    await _delete_snapshots_in_any_order(owner)
    owner.check()


@case
async def snapshots_of_a_running_vm_keep_their_content(driver, image):
    owner = await Owner(driver).create()
    async with owner.running():
        await _delete_snapshots_in_any_order(owner)
    owner.check()


@case
async def a_volume_that_no_record_knows_is_kept(driver, image):
    owner = await Owner(driver).create()
    await owner.snapshot()
    await owner.write(0, 1, 1)
    newer = owner.expected.pop(owner.disk)
    await driver.merge_unneeded_overlays(VM, owner)
    assert owner.content(owner.disk) == newer


@case
async def a_volume_in_use_is_not_deleted_whatever_the_record_says(driver, image):
    owner = await Owner(driver).create()
    stale = Owner(driver)
    async with owner.running():
        with pytest.raises(VmConflictError):
            await driver.merge_unneeded_overlays(VM, stale, [owner.disk])
    owner.check()


@case
async def the_record_follows_a_guest_that_was_never_switched(driver, image):
    owner = await Owner(driver).create()
    written = owner.disk
    async with owner.running():
        await owner.restore(written)
        del owner.expected[written]
        await owner.write(0, 1, 1)
        await driver.reconcile(VM, owner, [owner.disk])
    assert set(await driver.list_vm_volumes(VM)) == {owner.disk} == {written}
    owner.check()


async def in_one_chunk(data):
    yield data


@case
async def stored_bytes_arrive_as_the_same_volume(driver, image):
    owner = await Owner(driver).create()
    await owner.write(0, 2, 1)
    lower = await owner.snapshot()
    await owner.write(1, 2, 2)
    backing = ""
    for name in (lower, owner.disk):
        copy, size = new_name("0b", "root"), (await driver.info(name)).stored_bytes
        with await driver.open_file(name) as file:
            stored = file.read()
        assert 0 < await driver.data_bytes(name) <= size
        staged = await driver.stage(copy, Upload(in_one_chunk(stored)), size, backing=backing)
        assert not await driver.exists(copy)
        await staged.publish()
        await staged.discard()
        backing = copy
    await driver.delete_vm(VM)
    assert owner.content(copy) == owner.expected[owner.disk]


@case
async def a_staged_qcow2_file_is_published_as_a_disk(driver, image):
    owner, staged = Owner(driver), qcow2_disk(driver.pool.new_temp_path())
    await driver.publish(staged, owner.disk, written=True)
    assert not staged.exists()
    assert owner.content(owner.disk)[MIB : 2 * MIB] == CONTENT


@case
async def a_usable_pool_responds_and_reports_its_space(driver, image):
    await driver.probe()
    await driver.require_not_full()
    space = await driver.space()
    assert 0 < space.free_bytes <= space.size_bytes


@case
async def a_deleted_image_is_gone_from_the_pool_and_the_host(driver, image):
    await driver.fetch_image(image_file(image))
    assert driver.pool.path_of(image_file(image)).stat().st_size == image.file_bytes
    await driver.delete_image(image.id)
    assert not await driver.exists(image_file(image))
    assert not driver.pool.path_of(image_file(image)).exists()


@case
async def a_check_misses_a_disk_while_it_is_in_the_trash(driver, image):
    owner, trash, pool = await Owner(driver).create(), driver.trash(driver.pool), driver.pool.name
    disk = Disk(name="root", pool=pool, file=owner.disk, size_bytes=4 * MIB, slot=BOOT_DISK_SLOT)
    vm = Vm(name="db", memory_bytes=MIB, pool=pool, disks=(disk,)).model_copy(update={"id": VM})
    await owner.write(0, 1, 1)
    assert await trash.move(directory_of(VM), folder := trashed_vm_directory(VM, "1"))
    assert [one.vm_id for one in await trash.list_trashed_vms()] == [VM]
    findings = await driver.check([vm], [image], ())
    assert [(one.kind, one.file) for one in findings] == [("missing", owner.disk)]
    assert await trash.move(folder, directory_of(VM))
    assert await driver.check([vm], [image], ()) == []
    await driver.prepare(owner.disk)
    owner.check()


@case
async def a_state_file_is_replaced_whole(driver, image):
    name = f"{directory_of(VM)}/variables.fd"
    with pytest.raises(VmNotFoundError):
        await driver.read_file(name)
    for content in (b"the first", b"next"):
        await driver.write_file(name, content)
        assert await driver.read_file(name) == content


@case
async def saved_memory_is_read_as_it_was_written(driver, image):
    name = f"{directory_of(VM)}/1.memory"
    await driver.create_vm(VM)
    with pytest.raises(VmNotFoundError):
        await driver.open_file(name)
    with await driver.open_file(name, create=True) as file:
        file.write(CONTENT)
        file.flush()
    with await driver.open_file(name) as file:
        assert file.read() == CONTENT


@case
async def a_bitmap_covers_every_write_and_discard_on_a_clone(driver, image):
    owner, chance = Owner(driver), random.Random(30)
    size = await driver.create_disk_from_image(owner.disk, image, 12 * MIB)
    owner.expected[owner.disk] = owner.content(owner.disk)
    # The first round discards what only the image has, then writes into the hole.
    rounds = [[(0, 64, 0), (3, 1, 7)], [(70, 1, 8)]]
    rounds += [
        [(chance.randrange(8) * 16, chance.choice([1, 16, 64]), byte) for byte in (9, 0, 5, 0)]
        for _ in range(3)
    ]
    for number, writes in enumerate(rounds):
        copy, bitmap = bytearray(owner.expected[owner.disk]), f"backup-{number}"
        await driver.add_bitmap(owner.disk, bitmap)
        for write in writes:
            await owner.write(*write)
        snapshot = await owner.snapshot()
        async with driver.open_export(snapshot, bitmap) as changes:
            dirty = [one for one in await changes.extents(0, size) if one.flags & nbd.DIRTY]
        async with driver.open_export(snapshot) as disk:
            whole = bytearray(size)
            for at, length, flags in await disk.extents(0, size):
                if not flags & nbd.ZERO:
                    whole[at : at + length] = await disk.read(at, length)
        for at, length, _ in dirty:
            copy[at : at + length] = whole[at : at + length]
        assert {bytes(copy), bytes(whole)} == {owner.expected[snapshot]}
        assert sum(one.length for one in dirty) < size - 32 * BLOCK
        await owner.delete_snapshot(snapshot)
        await driver.remove_bitmap(owner.disk, bitmap)
        assert await driver.bitmaps(owner.disk) == set()
