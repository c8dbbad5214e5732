"""Disks move between directories, also to one that QEMU's sandbox does not allow."""

import itertools
import os
from pathlib import Path

import pytest
import trio

from novacron.orchestration.frame.requests import DeleteVm, OfVm, StopVm
from novacron.orchestration.storage.disk_moves import SettleDisk
from novacron.orchestration.storage.requests import (
    AddDisk,
    CloneVm,
    DeleteSnapshot,
    LimitDisk,
    MoveDisk,
    RemoveDisk,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.orchestration.storage.restores import VmRestores
from novacron.vm.devices.pci import free_disk_slot
from novacron.vm.errors import VmError
from novacron.vm.live import hot_plug
from novacron.vm.storage import block_jobs
from tests.orchestration.disk_contents import assert_clean, limits, mebibytes, move
from tests.orchestration.dying_node import die_in_task
from tests.orchestration.qemu_host import (
    MIB,
    bring,
    create,
    disk_path,
    do,
    ended,
    failure,
    state,
    until,
)
from tests.orchestration.replicas import write
from tests.vm_names import vm_named


@pytest.fixture
def other(host, tmp_path):
    (tmp_path / "other").mkdir()
    host.vm["pools"] = {"other": str(tmp_path / "other")}
    return tmp_path / "other"


async def filled(parts, **more):
    vm = await create(parts, "db", disk_bytes=3 * MIB, **more)
    await write(parts, "write -P 1 0 1M")
    return vm


async def test_a_trashed_disk_with_backing_files_returns_to_a_vm_that_runs_without_its_pool(
    host, other
):
    async with host.running() as parts:
        await create(parts, "db")
        added = AddDisk(vm="db", name="data", size_bytes=3 * MIB, pool="other")
        await do(parts, parts.disks.add, added)
        for number, name in enumerate("ab"):
            await write(parts, f"write -P {number + 1} {number}M 1M", disk="data")
            await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name=name, memory=False))
        await do(parts, parts.commands.stop, StopVm(vm="db", force=True))
        [entry] = (await do(parts, parts.disks.remove, RemoveDisk(vm="db", disk="data")))["trash"]
        await do(parts, parts.commands.start, OfVm(vm="db"))
        await do(parts, parts.trash.restore, RestoreTrashEntry(entry=entry["id"]))
        await write(parts, "write -P 3 2M 1M", disk="data")
        for name in "ba":
            await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot=name))
        await assert_clean(parts)
        await do(parts, parts.commands.stop, StopVm(vm="db", force=True))
        assert await mebibytes(parts, disk="data") == [1, 2, 3]
        assert len(list(other.glob("machines/*/*.qcow2"))) == 1


async def test_a_move_that_is_queued_behind_a_restore_leaves_no_file_behind(
    host, other, monkeypatch
):
    """The restore queues its clean-up behind the move, after which the VM has another pool."""
    async with host.running() as parts:
        await create(parts, "db", firmware="uefi", start=False)
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="s"))
        queued, clean_up_later = trio.Event(), VmRestores.clean_up_later

        async def once_the_move_is_queued(*arguments):
            await queued.wait()
            await clean_up_later(*arguments)

        monkeypatch.setattr(VmRestores, "clean_up_later", once_the_move_is_queued)
        await parts.snapshots.restore(RestoreSnapshot(vm="db", snapshot="s"), "test")
        task = await parts.disk_moves.move(MoveDisk(vm="db", disk="root", pool="other"), "test")
        queued.set()
        await ended(parts, task)
        assert vm_named(parts.inventory, "db").pool == "other"
        await assert_clean(parts)


async def test_a_moved_disk_takes_snapshots_and_moves_back(host, other, monkeypatch):
    wait_copied = block_jobs.wait_copied

    async def write_meanwhile(*arguments):
        await wait_copied(*arguments)
        await write(parts, "write -P 2 1M 1M")

    async with host.running() as parts:
        vm = await filled(parts, firmware="uefi")
        pid = parts.power.guest_of(vm).process.pid
        await do(parts, parts.disks.limit, LimitDisk(vm="db", disk="root", limit_iops=900))
        with monkeypatch.context() as patch:
            patch.setattr(block_jobs, "wait_copied", write_meanwhile)
            await move(parts, "other")
        assert list(parts.pools.get("local").vms.iterdir()) == []
        for name in "ab":
            await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name=name))
        await write(parts, "write -P 3 2M 1M")
        await do(parts, parts.clones.clone, CloneVm(vm="db", name="copy", start=False))
        assert await mebibytes(parts, "copy") == [1, 2, 3]
        await do(parts, parts.vms.delete, DeleteVm(vm="copy"))
    async with host.running() as parts:
        for name in "ab":
            await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot=name))
        await assert_clean(parts)
        await move(parts, "local")
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="c", memory=False))
        assert (await mebibytes(parts), await limits(parts)) == ([1, 2, 3], (900, 0))
        assert (parts.power.guest_of(vm).process.pid, state(parts, "db")["state"]) == (
            pid,
            "running",
        )
        assert not [fd for fd in Path(f"/proc/{pid}/fd").iterdir() if str(other) in os.readlink(fd)]
        assert list(other.glob("machines/*")) == []
        await assert_clean(parts)


async def test_a_snapshot_stays_and_takes_its_disk_back(host, other):
    async with host.running() as parts:
        await filled(parts, firmware="uefi")
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="old"))
        await write(parts, "write -P 2 1M 1M")
        await do(parts, parts.commands.stop, StopVm(vm="db", force=True))
        limit = LimitDisk(vm="db", disk="root", limit_bytes_per_second=MIB)
        await do(parts, parts.disks.limit, limit)
        assert "snapshots" in (await move(parts, "other"))["warning"]
        await do(parts, parts.commands.start, OfVm(vm="db"))
        assert state(parts, "db")["state"] == "running"
        assert (await mebibytes(parts), await limits(parts)) == ([1, 2, 0], (0, MIB))
        await do(parts, parts.snapshots.restore, RestoreSnapshot(vm="db", snapshot="old"))
        assert (await mebibytes(parts), await limits(parts)) == ([1, 0, 0], (0, MIB))
        await assert_clean(parts)


async def test_a_clone_starts_although_none_of_its_disks_is_in_its_own_pool(host, other):
    async with host.running() as parts:
        await filled(parts)
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="a", memory=False))
        await move(parts, "other")
        await do(parts, parts.clones.clone, CloneVm(vm="db", name="copy", snapshot="a", start=True))
        copy = vm_named(parts.inventory, "copy")
        assert (copy.pool, [disk.pool for disk in copy.disks]) == ("other", ["local"])
        assert state(parts, "copy")["state"] == "running"
        await assert_clean(parts)


async def test_a_running_vm_takes_a_new_disk_in_any_pool(host, other):
    async with host.running() as parts:
        await filled(parts)
        request = AddDisk(vm="db", name="data", size_bytes=MIB, pool="other")
        await do(parts, parts.disks.add, request)
        await write(parts, "write -P 5 0 1M", "data")
        assert await mebibytes(parts, disk="data") == [5]


@pytest.mark.parametrize("step", ["wait_copied", "complete", "finalize"])
async def test_a_failed_move_leaves_the_disk_where_it_was(host, other, monkeypatch, step):
    async def fail(*arguments):
        raise VmError("cannot merge", why="Input/output error")

    async with host.running() as parts:
        vm = await filled(parts)
        monkeypatch.setattr(block_jobs, step, fail)
        task = await parts.disk_moves.move(MoveDisk(vm="db", disk="root", pool="other"), "test")
        assert "cannot move disk root of db" in str(await failure(parts, task))
        await write(parts, "write -P 2 1M 1M")
        assert (vm_named(parts.inventory, "db").disks, await mebibytes(parts)) == (
            vm.disks,
            [1, 2, 0],
        )
        assert (state(parts, "db")["state"], list(other.glob("machines/*"))) == ("running", [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("moment", "power_cut"),
    [
        *itertools.product(
            ["blockdev-mirror", "-job-finalize", "job-finalize", "-blockdev-reopen#2"],
            [False, True],
        ),
        ("nbd-server-start", False),
        ("block-export-add#4", False),
        ("-blockdev-mirror#2", False),
    ],
)
async def test_a_move_ends_after_its_node_was_killed(host, other, moment, power_cut):
    async with host.running() as parts:
        vm = await filled(parts, firmware="uefi")
    arguments = {"id": vm.id, "disk": vm.disks[0].id, "pool": "other"}
    die_in_task(host, "vm.disk.move", moment, arguments, host.vm)
    if power_cut:
        host.end()
    async with host.running() as parts:
        await assert_clean(parts)
        await until(lambda: state(parts, "db")["state"] == "running")
        await write(parts, "write -P 2 1M 1M")
        vm = vm_named(parts.inventory, "db")
        assert (vm.pool, vm.disks[0].pool, await mebibytes(parts)) == ("other", "other", [1, 2, 0])


async def test_a_late_rollback_spares_the_disk_of_a_vm_that_has_left(host, other):
    async with host.running() as parts:
        vm = await create(parts, "db", start=False)
        await move(parts, "other")
        [new] = vm_named(parts.inventory, "db").disks
        await parts.inventory.drop(vm.id)  # as when another node has recovered it
        rollback = SettleDisk(id=vm.id, old=vm.disks[0], new=new, qemu=None)
        await parts.disk_moves._settle_disk(rollback)
        assert (other / new.file).exists()


async def test_a_disk_on_an_image_is_hot_plugged_from_outside_the_sandbox(host, other, tmp_path):
    """As the former copy of a root disk is, which a rolled back move has put into the trash."""
    (tmp_path / "base.raw").write_bytes(b"\7" * 2 * MIB)
    async with host.running() as parts:
        await bring(parts, "base", tmp_path / "base.raw", "disk", "other")
        source = await create(
            parts, "old", image="base", disk_bytes=None, pool="other", start=False
        )
        vm = await create(parts, "db")
        guest = parts.power.guest_of(vm)
        disk = source.disks[0].model_copy(update={"name": "data", "slot": free_disk_slot(vm)})
        await guest.passed_files.allow(str(disk_path(parts, disk).parent))
        await hot_plug.plug(parts.hypervisor, guest, vm, disk)
        await write(parts, "write -P 1 0 1M", disk="data")
        await guest.execute("stop")
        assert await mebibytes(parts, "old") == [1, 7]
