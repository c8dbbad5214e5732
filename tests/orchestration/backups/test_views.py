"""Where a snapshot takes a whole disk, a backup reads the VM without one."""

import contextlib

import pytest
import trio

from novacron.orchestration.backups.requests import CreateBackup, ReplaceFromBackup, RestoreBackup
from novacron.orchestration.component import Orchestration
from novacron.orchestration.host.claims import VIEW_MARKER, DiskClaims
from novacron.orchestration.host.costs import cost_of_round, task_started
from novacron.orchestration.sites.rounds import frames
from novacron.orchestration.storage.requests import AddDisk, ResizeDisk, TakeSnapshot
from novacron.vm.backups.repository import Repository
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.live import bounded_views, point_in_time
from novacron.vm.live.bounded_views import through_holes
from novacron.vm.live.saved_clusters import overlaid
from novacron.vm.qemu.freeze import Freeze
from novacron.vm.qemu.guest import Guest
from novacron.vm.storage import block_nodes
from novacron.vm.storage.nbd import ZERO, Extent
from tests.orchestration.availability.replication.test_replication import replica
from tests.orchestration.backups.nodes import (
    assert_no_leftovers,
    back_up,
    disks,
    migrate,
    restored,
)
from tests.orchestration.backups.test_creation import BLOCK, change, filled, start, stop
from tests.orchestration.host import test_claim_rows
from tests.orchestration.qemu_host import (
    MIB,
    boot_with_disk,
    create,
    do,
    ended,
    shell,
    state,
    until,
)
from tests.orchestration.replicas import next_round, write
from tests.orchestration.sites.rounds import test_vms as rounds
from tests.orchestration.sites.rounds.streams import link_to
from tests.vm_names import vm_named

power_button = test_claim_rows.power_button


@pytest.fixture
def thick(a):
    """Node a, whose pool local says that its overlays are not thin."""
    pool = a.pools.get("local")
    capabilities = pool.capabilities._replace(thin_overlays=False)
    a.pools.configured()["local"] = pool._replace(capabilities=capabilities)
    return a


@contextlib.asynccontextmanager
async def stalled_backup(parts, **more):
    """Yield a list for the ended task of a backup that reads no disk during the block."""
    store, reached, resumed, outcome = Repository.store, trio.Event(), trio.Event(), []

    async def store_later(*arguments):
        reached.set()
        await resumed.wait()
        return await store(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Repository, "store", store_later)
        request = CreateBackup(vm="db", target="vault", **more)
        task = await parts.backups.creation.create(request, "test")
        await until(lambda: reached.is_set() or not parts.tasks.list("active"), "the reading")
        assert reached.is_set(), parts.tasks.view(task.id)["error"]
        yield outcome
        resumed.set()
        outcome.append(await parts.tasks.wait_ended(task.id))


async def assert_no_views(parts):
    await assert_no_leftovers(parts)
    guest = parts.power.guest_of(vm_named(parts.inventory, "db"))
    assert not [one for one in await block_nodes.children(guest) if "-scratch-" in one]
    assert not [one for one in await guest.execute("query-fdsets") if "incoming" in str(one)]
    assert not (guest.directory / VIEW_MARKER).exists()
    assert (await guest.execute("query-status"))["running"]


def test_the_holes_of_an_overlay_show_its_backing_file_as_far_as_that_reaches():
    top = [Extent(0, 4, 1), Extent(4, 2, 0), Extent(6, 1, 3), Extent(7, 5, 1)]
    below = [Extent(0, 2, 0), Extent(2, 6, 3), Extent(8, 2, 0)]
    expected = [(0, 2, 0), (2, 2, 3), (4, 2, 0), (6, 1, 3), (7, 1, 3), (8, 2, 0), (10, 2, 1)]
    assert list(through_holes(top, below)) == expected


@pytest.mark.slow
async def test_a_backup_has_all_disks_as_they_were_while_the_guest_overwrites_them(thick):
    a = thick
    await filled(a)
    await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="below", memory=False))
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=2 * MIB, bus="scsi"))
    await write(a, "write -z 1M 1M")
    before, files = disks(a), vm_named(a.inventory, "db").disks
    async with stalled_backup(a) as outcome:
        await write(a, "write -P 7 5M 2M")
        assert vm_named(a.inventory, "db").disks == files
        with pytest.raises(VmConflictError, match="being backed up"):
            await migrate(a, "b")
    assert outcome[0].result["read_bytes"] == 5 * MIB, outcome[0].error
    assert await restored(a) == before
    result = await back_up(a)
    assert (result["full_reads"], result["read_bytes"]) == ({}, 2 * MIB)
    assert await restored(a) == disks(a)
    await assert_no_views(a)


def test_patches_replace_the_parts_of_extents_that_they_cover():
    extents = [Extent(0, 4, 0), Extent(4, 2, 1), Extent(6, 4, 0), Extent(10, 2, 1)]
    patches = [Extent(1, 1, 3), Extent(3, 4, 3), Extent(7, 3, 2)]
    expected = [(0, 1, 0), (1, 1, 3), (2, 1, 0), (3, 4, 3), (7, 3, 2), (10, 2, 1)]
    assert overlaid(extents, patches) == expected


@pytest.mark.slow
async def test_a_backup_has_the_old_data_where_only_parts_of_a_range_were_overwritten(thick):
    a = thick
    await create(a, "db", disk_bytes=4 * MIB, restart="no")
    for byte in 1, 2:  # a full backup, and an incremental one
        await write(a, f"write -P {byte} 0 3M")
        before = disks(a)
        async with stalled_backup(a) as outcome:
            for overwrite in "-P 9 64k 4k", "-z 1M 128k", "-P 9 2M 64k", "-P 9 3200k 64k":
                await write(a, f"write {overwrite}")
        assert outcome[0].error is None
        assert await restored(a) == before


@pytest.mark.slow
async def test_a_replica_s_view_has_the_old_data_and_status_of_overwritten_clusters(thick):
    a = thick
    vm = await create(a, "db", disk_bytes=4 * MIB, restart="no")
    await write(a, "write -P 1 0 2M")
    guest = a.power.guest_of(vm)
    opened = point_in_time.open_running(a.pools, a.hypervisor, vm, guest, "c", "", (), freeze=False)
    async with opened as [view]:
        for overwrite in "-P 9 0 64k", "-z 1M 64k", "-P 9 3M 64k":
            await write(a, f"write {overwrite}")
        assert await view.export.read(0, 4 * MIB) == b"\1" * 2 * MIB + bytes(2 * MIB)
        extents = await view.export.extents(0, 4 * MIB)
    await point_in_time.release(a.pools, vm, guest)
    data = [one for one in extents if not one.flags & ZERO]
    assert (sum(one.length for one in data), data[-1].offset + data[-1].length) == (2 * MIB,) * 2


@pytest.mark.slow
async def test_full_scratch_space_fails_the_backup_and_not_the_guest(thick):
    a = thick
    a.pools.settings = a.pools.settings.model_copy(update={"scratch_bytes": 16 * MIB})
    await create(a, "db", disk_bytes=24 * MIB, restart="no")
    await write(a, "write -P 1 0 20M")
    await back_up(a)
    await change(a)
    async with stalled_backup(a) as outcome:
        await write(a, "write -P 2 0 18M")
        await write(a, "write -P 3 18M 1M")
        assert state(a, "db")["state"] == "running"
    error = outcome[0].error
    assert "more than 16 MiB of disk root" in error["why"], error
    assert "raise vm.scratch_bytes" in error["remedy"]
    await assert_no_views(a)
    assert (await back_up(a))["read_bytes"] == 19 * MIB
    expected = b"\2" * 18 * MIB + b"\3" * MIB + b"\1" * MIB + bytes(4 * MIB)
    assert await restored(a) == disks(a) == {"root": expected}


@pytest.mark.slow
async def test_a_backup_begins_again_after_a_stop_a_start_or_a_change_of_its_disks(thick):
    a = thick

    async def start_and_write():
        await start(a)
        await write(a, "write -P 4 7M 64k")

    async def grow_and_snapshot():
        await do(a, a.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=9 * MIB))
        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="later", memory=False))

    await filled(a)
    await back_up(a)
    for meanwhile in (lambda: stop(a), start_and_write, grow_and_snapshot):
        async with stalled_backup(a) as outcome:
            await meanwhile()
        assert (outcome[0].error, outcome[0].result["full_reads"]) == (None, {})
    await back_up(a)
    assert await restored(a) == disks(a)
    await assert_no_views(a)


@pytest.mark.slow
async def test_a_shutdown_of_the_host_does_not_wait_for_a_view(thick, power_button):
    await filled(thick)
    async with stalled_backup(thick) as outcome:
        await test_claim_rows.shut_down(thick, vm_named(thick.inventory, "db").id)
        power_button.assert_called_once()
    assert outcome[0].state == "cancelled"
    await assert_no_views(thick)


@pytest.mark.slow
async def test_a_view_is_removed_after_a_cancellation_and_after_a_crash(thick, monkeypatch):
    a, close_view = thick, DiskClaims.close_view

    async def cancel():
        await a.tasks.cancel(a.tasks.list("active")[0]["id"])

    async def leave_the_filters(claims, id, view):
        del claims._views[id]
        view.closed.set()

    await filled(a)
    await back_up(a)
    for crashes in (False, True):
        await change(a)
        async with stalled_backup(a) as outcome:
            if crashes:
                monkeypatch.setattr(DiskClaims, "close_view", leave_the_filters)
            await cancel()
        assert outcome[0].state == "cancelled"
        await assert_no_views(a)
    monkeypatch.setattr(DiskClaims, "close_view", close_view)
    assert (await back_up(a))["read_bytes"] == 2 * BLOCK


@pytest.mark.slow
async def test_a_view_that_fails_to_begin_resumes_the_guest_before_the_thaw(thick, monkeypatch):
    a, running_at_thaw = thick, []

    @contextlib.asynccontextmanager
    async def frozen(guest, is_wanted):
        try:
            yield Freeze()
        finally:
            running_at_thaw.append((await guest.execute("query-status"))["running"])

    async def fail(view):
        raise VmError("cannot begin")

    await filled(a)
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB, bus="scsi"))
    monkeypatch.setattr(Guest, "frozen", frozen)
    monkeypatch.setattr(bounded_views, "begin", fail)
    task = await a.backups.creation.create(CreateBackup(vm="db", target="vault"), "test")
    assert (await a.tasks.wait_ended(task.id)).error["what"] == "cannot begin"
    assert running_at_thaw == [True]
    await assert_no_views(a)


@pytest.mark.slow
async def test_restores_and_the_rounds_of_a_replicated_vm_say_what_they_take(thick):
    a = thick

    async def cost(action, request):
        task = await action(request, "test")
        text = task_started(a.node[Orchestration].host, task)["cost"]
        await ended(a, task)
        return text

    await create(a, "db", disk_bytes=2 * MIB, start=False)
    await back_up(a)
    vm, restore = vm_named(a.inventory, "db"), a.backups.restores.restore
    copy = RestoreBackup(target="vault", source="db", name="copy", pool="local")
    assert "its full size in pool local" in await cost(restore, copy)
    replace = ReplaceFromBackup(vm="db", target="vault")
    assert "keep 2 MiB in pool local" in await cost(a.backups.disks.replace, replace)
    assert not cost_of_round(a.pools, vm)
    replicated = vm.model_copy(update={"replicate_seconds": 60})
    assert "each round takes 2 MiB in pool local" in cost_of_round(a.pools, replicated)
    lost = [disk.model_copy(update={"pool": "lost"}) for disk in vm.disks]
    assert not point_in_time.has_bounded_views(a.pools, vm.model_copy(update={"disks": lost}))


@pytest.mark.slow
async def test_a_replica_reads_the_same_views_and_waits_for_a_backup(thick, b):
    a = thick
    await filled(a, replicate_seconds=60)
    await next_round(a)
    async with stalled_backup(a) as outcome:
        await change(a)
        await a.replication.pause_for_task(vm_named(a.inventory, "db").id)
    assert outcome[0].error is None
    await next_round(a)
    assert await replica(b) == disks(a)


@pytest.mark.slow
async def test_a_round_to_a_site_reads_a_view_and_gives_way_to_a_backup(thick, b, monkeypatch):
    monkeypatch.setattr(frames, "SILENCE_SECONDS", 1200.0)  # A stalled link carries no pings.
    a = thick
    for parts in (a, b):
        rounds.equip(parts)
    vm = await filled(a)
    async with contextlib.aclosing(b.copies):
        copy = b.copies.copy("dr", "", vm.id)
        await rounds.send(a, copy)
        await change(a)
        async with link_to(copy, stall_at=0) as link, trio.open_nursery() as nursery:
            nursery.start_soon(rounds.be_displaced, a, link, vm)
            await link.stalled.wait()
            assert vm_named(a.inventory, "db").disks == vm.disks
            await back_up(a)
            link.resumed.set()
        before = await rounds.digests(a, vm)
        async with link_to(copy, stall_at=0) as link, trio.open_nursery() as nursery:
            nursery.start_soon(a.sender.send, link, vm.id, "dr")
            await link.stalled.wait()
            await write(a, "write -P 200 0 1M")
            link.resumed.set()
        assert await rounds.digests(b, await rounds.restore(b, copy, link.outcome)) == before
        last = await rounds.send(a, copy)
    assert (last.compared, last.read_bytes) == ((), MIB)
    await assert_no_views(a)


@pytest.mark.slow
async def test_a_busy_guest_is_frozen_for_the_instant_and_may_power_itself_off(thick):
    a = thick
    await boot_with_disk(a, "db", restart="no")
    rewrite = "while :; do dd if=/dev/urandom of=/mnt/noise bs=64k count=8 conv=fsync; done"
    await shell(a, f"({rewrite}) >/dev/null 2>&1 </dev/null &", "db")
    assert (await back_up(a))["backup"]["frozen"]
    await assert_no_views(a)
    async with stalled_backup(a) as outcome:
        await shell(a, "(sleep 1; poweroff -f) >/dev/null 2>&1 </dev/null &", "db")
        await until(lambda: not a.power.all_guests(), "the guest's power-off")
    assert (outcome[0].error, outcome[0].result["full_reads"]) == (None, {})
    assert await restored(a) == disks(a)
