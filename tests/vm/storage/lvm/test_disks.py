"""Disks on LVs: their room, their merges, and headers that a QEMU has changed."""

from __future__ import annotations

import json

import pytest
import trio

from novacron.units import GIB, KIB, MIB
from novacron.vm.errors import VmCapacityError, VmInvalidError, VmUnavailableError
from novacron.vm.storage import device_chains, qemu_img
from novacron.vm.storage.directory import merging, pulling
from novacron.vm.storage.disk_faults import DiskFault
from novacron.vm.storage.images.file_streams import Upload
from novacron.vm.storage.lvm import allocation, disks, wiping
from novacron.vm.storage.lvm.merging import LvMerger
from novacron.vm.storage.volumes import new_name
from tests.contracts.check_pool_driver import in_one_chunk
from tests.vm.disk_files import CONTENT, imported, raw_disk
from tests.vm.disk_files import qemu_img as run_qemu_img
from tests.vm.storage.lvm.pools import POOL, Node, empty_pool, findings
from tests.vm.storage.lvm.pools import lun as lun
from tests.vm.storage.volume_owner import BLOCK, VM, Owner

pytestmark = pytest.mark.slow


@pytest.fixture
async def node(lun, data_directory):
    async with empty_pool(lun, data_directory, reserved_disk_bytes=0) as made:
        yield made


async def qemu_io(driver, name, *commands):
    """It asks for discards, as a guest's QEMU does."""
    options = [word for command in commands for word in ("-c", command)]
    async with driver.mapped(name):
        disk = "json:" + json.dumps(driver.blockdev(name))
        await trio.run_process(["qemu-io", "-d", "unmap", *options, disk], capture_stdout=True)


async def test_a_guest_that_discards_scattered_clusters_can_still_fill_its_disk(node):
    name = new_name(VM, "root")
    await node.driver.create(name, 48 * MIB)
    await node.driver.add_bitmap(name, "backup-1")
    pieces = [half + at for at in range(0, 24 * MIB, 512 * KIB) for half in (0, 24 * MIB)]
    interleaved = [f"write {at} 512k" for at in pieces]
    await qemu_io(node.driver, name, *interleaved, "discard 0 24M", "write -P 7 0 24M")
    assert await node.driver.bitmaps(name) == {"backup-1"}


async def grown_above_a_snapshot(node):
    """Return an owner whose snapshot has more data than its disk, and cannot hold the disk's size."""
    owner = await Owner(node.driver).create()
    await owner.write(0, 60, 1)
    snapshot = await owner.snapshot()
    await node.driver.resize(owner.disk, 24 * MIB)
    owner.expected[owner.disk] = owner.expected[owner.disk].ljust(24 * MIB, b"\0")
    await owner.write(380, 2, 2)
    return owner, snapshot


async def lv_of(node, name):
    return await node.group.get(name)


@pytest.mark.parametrize("running", [False, True])
async def test_a_commit_after_a_resize_grows_the_lower_lv(node, running):
    owner, snapshot = await grown_above_a_snapshot(node)
    lower = await lv_of(node, snapshot)
    if running:
        async with owner.running():
            await owner.delete_snapshot(snapshot)
            await owner.write(0, 384, 3)
    else:
        await owner.delete_snapshot(snapshot)
        await owner.write(0, 384, 3)
    assert (await lv_of(node, owner.disk)).name == lower.name
    owner.check()


async def test_a_full_group_merges_and_then_reuses_the_wiped_space(node):
    owner, snapshot = await grown_above_a_snapshot(node)
    upper = await lv_of(node, owner.disk)
    free_bytes = (await node.driver.space()).free_bytes
    await allocation.ensure(node.group, "images/filler.raw", free_bytes, "file")
    with pytest.raises(VmCapacityError):
        await node.driver.create(new_name(VM, "data"), MIB)
    with pytest.raises(VmCapacityError):
        await node.driver.resize(owner.disk, 48 * MIB)
    await owner.delete_snapshot(snapshot)
    assert (await lv_of(node, owner.disk)).name == upper.name
    owner.check()
    assert (await node.driver.space()).free_bytes == 0
    await node.driver.create(new_name(VM, "data"), MIB)


@pytest.mark.parametrize(
    ("lower_blocks", "step"),
    [(60, "_replace_overlay"), (1, "_rebase_idle"), (1, "_remove")],
)
async def test_a_merge_that_was_cut_off_keeps_the_disk_and_resumes(
    node, lun, data_directory, monkeypatch, lower_blocks, step
):
    owner = await Owner(node.driver).create()
    await owner.write(0, lower_blocks, 1)
    snapshot = await owner.snapshot()
    await owner.write(30, 10, 2)
    original = getattr(LvMerger, step)

    async def end(merger, *arguments):
        if arguments:
            raise VmUnavailableError("the node was killed")
        await original(merger)

    with monkeypatch.context() as patch:
        patch.setattr(LvMerger, step, end)
        with pytest.raises(VmUnavailableError, match="killed"):
            await owner.delete_snapshot(snapshot)
    owner.driver = (await Node.start(lun, data_directory)).driver
    await owner.driver.prepare(owner.disk)
    owner.check()
    await owner.delete_snapshot(snapshot)
    assert await owner.driver.list_vm_volumes(VM) == {owner.disk: ""}
    owner.check()


async def test_a_running_vm_commits_below_a_branch_and_pulls_into_its_overlay(node, monkeypatch):
    monkeypatch.setattr(merging, "CHEAP_STREAM_BYTES", 0)
    monkeypatch.setattr(pulling, "MIN_SAVED_BYTES", 0)
    monkeypatch.setattr(pulling, "SMALL_DISK_BYTES", 0)
    pulled, drop = [], pulling.drop_backing_file

    async def note_and_drop(*arguments):
        pulled.append(await drop(*arguments))
        return pulled[-1]

    monkeypatch.setattr(pulling, "drop_backing_file", note_and_drop)
    owner = await Owner(node.driver).create()
    await owner.write(0, 20, 1)
    first = await owner.snapshot()
    await owner.write(1, 1, 2)
    second = await owner.snapshot()
    branch = owner.disk
    await owner.restore(second)
    async with owner.running():
        await owner.write(10, 50, 3)
        await owner.delete_snapshot(first)
        assert await node.driver.list_vm_volumes(VM) == {
            first: "",
            branch: first,
            owner.disk: first,
        }
        owner.check()
        await owner.delete_snapshot(branch)
        await owner.delete_snapshot(first)
        await owner.write(0, 1, 4)
    assert (pulled, await node.driver.list_vm_volumes(VM)) == ([True], {owner.disk: ""})
    owner.check()


async def test_a_header_never_leads_to_another_volume_or_file(node):
    driver, owner = node.driver, await Owner(node.driver).create()
    await driver.create(foreign := new_name("0b", "root"), MIB)
    await driver.write_file(f"machines/{VM}/state.bin", b"state")
    async with driver.mapped(owner.disk) as path, driver.mapped(foreign) as other:
        own = owner.disk.rpartition("/")[2]
        for backing in (f"../../{foreign}", str(other), other.name, "state.bin", own):
            disk, sandbox = device_chains.name_of([path]), qemu_img.Sandbox([], [path])
            await qemu_img.rebase(disk, backing, format="qcow2", what="edit", sandbox=sandbox)
            with pytest.raises(VmInvalidError, match="cannot use volume"):
                await driver.prepare(owner.disk)
            assert ("broken", owner.disk) in await findings(node, owner)


async def test_the_stream_of_a_disk_is_a_qcow2_file_that_ends_with_its_data(node, tmp_path):
    driver, name = node.driver, new_name(VM, "root")
    await driver.create(name, 8 * GIB)
    await qemu_io(driver, name, "write -P 5 7G 1M")
    with await driver.open_file(name) as file:
        (tmp_path / "sent").write_bytes(stored := file.read())
    checked = json.loads(run_qemu_img("check", "--output=json", tmp_path / "sent"))
    assert checked["image-end-offset"] == len(stored) == (await driver.info(name)).stored_bytes


async def test_a_received_overlay_takes_in_its_image(node, tmp_path):
    image = await imported(node.pools, raw_disk(tmp_path / "a.img"), POOL)
    overlay, owner = tmp_path / "overlay.qcow2", Owner(node.driver)
    options = ("-u", "-b", "../../images/theirs.raw", "-F", "raw")
    run_qemu_img("create", "-f", "qcow2", *options, overlay, str(image.size_bytes))
    stored = overlay.read_bytes()
    source = Upload(in_one_chunk(stored))
    await (await node.driver.stage(owner.disk, source, len(stored), image=image)).publish()
    await node.driver.delete_image(image.id)
    await wiping.wipe(node.group)
    assert owner.content(owner.disk)[MIB : 2 * MIB] == CONTENT


async def test_an_export_is_a_standalone_file(node):
    owner = Owner(node.driver)
    await node.driver.create(owner.disk, 4 * MIB, b"label")
    owner.expected[owner.disk] = b"label".ljust(64 * BLOCK, b"\0")
    await owner.snapshot()
    await owner.write(3, 1, 1)
    async with node.driver.as_qcow2(owner.disk) as path:
        run_qemu_img("convert", path, raw := path.with_suffix(".raw"))
        assert raw.read_bytes() == owner.expected[owner.disk]


async def test_a_merge_can_follow_a_deletion_in_one_run(node):
    owner = await Owner(node.driver).create()
    await owner.write(0, 2, 1)
    base = await owner.snapshot()
    branch = owner.disk
    await owner.restore(base)
    await owner.write(1, 2, 2)
    del owner.expected[base]
    await owner.delete_snapshot(branch)
    assert await node.driver.vm_volume_names(VM) == {owner.disk}
    await node.driver.prepare(owner.disk)
    owner.check()


async def test_a_guest_whose_disk_has_outgrown_its_lv_gets_room(node, monkeypatch):
    monkeypatch.setattr("novacron.vm.storage.lvm.driver.GROW_SECONDS", 600)  # A starved machine
    owner, group, size_bytes = Owner(node.driver, 128), node.group, 8 * MIB
    async with allocation.creating(group, owner.disk, 4 * MIB, "qcow2") as lv:
        await disks.fill(group, lv, size_bytes, what="create a disk")
    async with owner.running():
        await owner.write(0, 128, 7)
        assert owner.content(owner.disk) != owner.expected[owner.disk]
        fault = DiskFault({owner.disk: size_bytes}, is_full=True)
        assert not await node.driver.repair_guest(owner.guest, fault)
        await owner.write(0, 128, 7)  # QEMU repeats the request.
    owner.check()
    turns = node.turns
    await disks.make_room(group, owner.disk, size_bytes)
    assert node.turns == turns


async def test_a_host_without_space_for_a_temporary_copy_names_the_way_around(node):
    with pytest.raises(VmCapacityError, match=r"temporary copy.*directory pool.*vm disk move"):
        await node.pools.require_space(node.driver.pool, 2**60, "a disk")
