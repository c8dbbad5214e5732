"""The dirty bitmaps of a stopped VM's files, and how often qemu-img has to load them."""

import subprocess

import pytest

from novacron.vm.errors import VmInvalidError
from novacron.vm.storage import nbd, qcow2, qemu_img
from tests.vm import disk_files
from tests.vm.storage.volume_owner import BLOCK, VM, Owner


@pytest.fixture
def calls(monkeypatch):
    run, commands = qemu_img.run, []

    async def note(*arguments, **options):
        commands.append(arguments[:2])
        return await run(*arguments, **options)

    monkeypatch.setattr(qemu_img, "run", note)
    return commands


async def changed_blocks(owner, bitmap):
    async with owner.driver.open_export(owner.disk, bitmap) as export:
        dirty = [one for one in await export.extents(0, export.size_bytes) if one.flags & nbd.DIRTY]
    return [
        at // BLOCK for one in dirty for at in range(one.offset, one.offset + one.length, BLOCK)
    ]


def kill_a_writer(path):
    subprocess.run(["qemu-io", "-f", "qcow2", "-c", "sigraise 9", path], check=False)


async def with_overlay(driver):
    """Both files have the bitmap ``backup-old``; the overlay is the smaller one."""
    owner = await Owner(driver).create()
    await owner.write(0, 32, 1)
    await driver.add_bitmap(owner.disk, "backup-old")
    await driver.add_bitmap(owner.disk, "backup-dropped")
    await owner.write(3, 1, 2)
    snapshot = await owner.snapshot()
    await driver.remove_bitmap(owner.disk, "backup-dropped")
    await owner.write(5, 1, 0)
    await driver.add_bitmap(owner.disk, "backup-new")
    await owner.write(40, 2, 3)
    return owner, snapshot


async def assert_merged(owner):
    assert await owner.driver.list_vm_volumes(VM) == {owner.disk: ""}
    assert await owner.driver.bitmaps(owner.disk) == {"backup-old", "backup-new"}
    assert await changed_blocks(owner, "backup-old") == [3, 5, 40, 41]
    assert await changed_blocks(owner, "backup-new") == [40, 41]
    owner.check()
    disk_files.qemu_img("check", owner.driver.pool.path_of(owner.disk))


async def test_a_commit_keeps_the_bitmaps_that_both_files_have(driver, calls):
    owner, snapshot = await with_overlay(driver)
    calls.clear()
    await owner.delete_snapshot(snapshot)
    await assert_merged(owner)
    assert calls == [("bitmap", "--remove"), ("commit", "-d"), ("bitmap", "--add")]


async def test_an_interrupted_commit_takes_the_overlays_bitmaps(driver):
    owner, snapshot = await with_overlay(driver)
    kill_a_writer(driver.pool.path_of(snapshot))
    await owner.delete_snapshot(snapshot)
    await assert_merged(owner)


async def test_a_bitmap_that_the_overlay_has_lost_does_not_come_back(driver):
    owner, snapshot = await with_overlay(driver)
    kill_a_writer(driver.pool.path_of(owner.disk))
    await owner.delete_snapshot(snapshot)
    assert qcow2.stored_bitmaps(driver.pool.path_of(owner.disk)) == {}


def test_the_directory_is_read_as_qemu_wrote_it(tmp_path):
    path = tmp_path / "disk"
    disk_files.qemu_img("create", "-f", "qcow2", path, "8M")
    assert qcow2.stored_bitmaps(path) == {}
    disk_files.qemu_img("bitmap", "--add", path, "in use")
    kill_a_writer(path)
    disk_files.qemu_img("bitmap", "--add", "--disable", path, "disabled")
    disk_files.qemu_img("bitmap", "--add", path, "é" * 300)
    assert qcow2.stored_bitmaps(path) == {"in use": False, "disabled": False, "é" * 300: True}
    with open(path, "r+b") as file:
        file.truncate(BLOCK)
    with pytest.raises(VmInvalidError, match="bitmap directory is corrupt"):
        qcow2.stored_bitmaps(path)


@pytest.mark.parametrize("written", [[3], []], ids=["the smaller file", "the larger file"])
async def test_an_empty_overlay_is_merged_without_a_commit(driver, calls, written):
    owner = await Owner(driver).create()
    await driver.add_bitmap(owner.disk, "backup-old")
    for block in written:
        await owner.write(block, 1, 2)
    snapshot = await owner.snapshot()
    added = {"site-0", "site-1"}
    for name in added:
        await driver.add_bitmap(owner.disk, name)
    calls.clear()
    await owner.delete_snapshot(snapshot)
    assert calls == [("bitmap", "--add")] * len(added)
    assert await driver.list_vm_volumes(VM) == {owner.disk: ""}
    await owner.write(5, 1, 3)
    assert await changed_blocks(owner, "backup-old") == [*written, 5]
    assert await changed_blocks(owner, "site-0") == [5]
    owner.check()


@pytest.mark.parametrize("command", ["write -z 0 64k", "discard 0 64k", "truncate 16M"])
def test_an_overlay_without_data_may_still_change_the_disk(tmp_path, command):
    lower, upper = tmp_path / "lower", tmp_path / "upper"
    disk_files.qemu_img("create", "-f", "qcow2", lower, "8M")
    subprocess.run(["qemu-io", "-c", "write -q 0 64k", lower], check=True)
    disk_files.qemu_img("create", "-f", "qcow2", "-b", lower, "-F", "qcow2", upper)
    assert qcow2.changes_nothing(upper, lower)
    subprocess.run(["qemu-io", "-d", "unmap", "-c", command, upper], check=True)
    assert not qcow2.changes_nothing(upper, lower)
