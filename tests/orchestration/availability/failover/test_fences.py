"""A takeover in a shared directory waits for its fence, with real QEMUs, launchers and locks.

The directory only claims to be NFS 4. tests/lab/nfs/ has the same on a real server.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
from pathlib import Path

import pytest
import trio

from novacron.orchestration.fence import late_writes
from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.fence.keys import SPEC_PREFIX
from novacron.orchestration.frame.requests import DeleteVm, EditVm, OfVm, StopVm
from novacron.orchestration.host import locks
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage import fence_reports
from novacron.orchestration.storage.requests import AddDisk, AddSharedPool, RestoreTrashEntry
from novacron.orchestration.vms import overlays
from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.spec import Taken, WriteFence
from novacron.vm.storage import killed_writers, qemu_img
from novacron.vm.storage.directory import late_writes as copies
from novacron.vm.storage.directory import nfs_mounts, takeover_notices
from novacron.vm.storage.directory.merging import OverlayMerger
from novacron.vm.storage.host_fence import LockMount
from novacron.vm.storage.qcow2 import LOCK_REQUEST, is_in_use
from tests.orchestration.availability.failover.test_failover import etcd as etcd
from tests.orchestration.availability.failover.test_failover import sharing
from tests.orchestration.migration.test_migrations import runs
from tests.orchestration.qemu_host import create, disk_path, do, ended, state, until
from tests.orchestration.replicas import write
from tests.orchestration.sharing import cluster_of
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow
NFS_4 = LockMount("server:/team", "", 20.0)


@pytest.fixture
def on_nfs_4(monkeypatch):
    monkeypatch.setattr(nfs_mounts, "read_mount", lambda directory: NFS_4)
    monkeypatch.setattr(fence_reports, "POLL_SECONDS", 0.5)


@contextlib.contextmanager
def dead_hosts_locks(path):
    """Those that a QEMU holds on a disk that it writes to."""
    with open(path, "rb") as file:
        for byte in (100, 101, 103, 201, 203):
            request = LOCK_REQUEST.pack(fcntl.F_RDLCK, os.SEEK_SET, byte, 1, 0)
            fcntl.fcntl(file, fcntl.F_OFD_SETLK, request)
        yield


async def until_promised(node, vm, fence):
    store = (await node.host.state.service()).store
    while Description.decode((await store.get(SPEC_PREFIX + vm.id)).value).fence != fence:
        await trio.sleep(0.1)


def starts_with_locks(guest):
    return b'"locking":"off"' not in Path(f"/proc/{guest.process.pid}/cmdline").read_bytes()


def taken_awaiting(**fence):
    return Taken(node="a", node_name="a", at=1.0, late_writes=True, awaited=WriteFence(**fence))


@pytest.mark.usefixtures("on_nfs_4")
async def test_the_pool_tells_a_host_without_a_quorum_and_the_next_qemu_waits_for_the_locks(
    new_data_directory, tmp_path, etcd, monkeypatch
):
    async with sharing(new_data_directory, tmp_path, etcd) as ((lost, *others), _):
        vm = vm_named(lost.parts.inventory, "web")
        await until_promised(lost, vm, WriteFence(locks=("team",)))
        shown = state(lost.parts, "web")
        assert (shown["fence"], shown["fence_seconds"], shown["fence_risk"]) == ("locks", 20, "")
        former, disk = lost.parts.power.state(vm.id).guest, disk_path(lost.parts, vm.disks[0])
        inode = disk.stat().st_ino
        write_notice, failures = takeover_notices.write, [OSError(errno.ENOSPC, "it is full")]

        def write_once_there_is_room(notice):
            if failures:
                raise failures.pop()
            write_notice(notice)

        monkeypatch.setattr(takeover_notices, "write", write_once_there_is_room)
        with dead_hosts_locks(disk):
            lost.cut = True
            await until(former.ended.is_set, "the end of the former QEMU")
            assert vm.id in lost.parts.inventory.vms  # Its node has learned nothing.
            [heir] = [one for one in others if vm.id in one.parts.inventory.vms]
            await trio.sleep(4 * late_writes.LOCK_POLL_SECONDS)
            assert heir.process() is None
            why = state(heir.parts, "web")["why"]
            assert why.startswith("waiting for the locks of its disks in pool team, which a holds")
            wait = state(heir.parts, "web")["failover_wait"]
            assert wait["kind"] == "locks"
        await until(heir.runs, "the fail-over")
        assert "failover_wait" not in state(heir.parts, "web")
        assert starts_with_locks(heir.parts.power.state(vm.id).guest)
        assert disk.stat().st_ino == inode
        assert not list((tmp_path / "team/takeovers").iterdir())
        await until_promised(heir, vm, WriteFence(locks=("team",)))


async def test_pools_and_vms_name_their_fence_as_the_hosts_mounts_change(
    new_data_directory, tmp_path, monkeypatch
):
    monkeypatch.setattr(fence_reports, "POLL_SECONDS", 0.5)
    async with cluster_of("ab", new_data_directory, tmp_path, failover=True) as (a, b):
        request = AddSharedPool(name="team", path=str(tmp_path / "team"))
        added = await a.parts.shared_pools.add(request)
        assert added["fence"] == "none"
        assert "instead of NFS 4" in added["fence_risk"]
        vm = await create(a.parts, "db", pool="team", start=False)
        edited = await a.parts.vms.edit(EditVm(vm="db", on_node_loss="restart"))
        assert edited["notes"] == [added["fence_risk"]]

        monkeypatch.setattr(nfs_mounts, "read_mount", lambda directory: NFS_4)
        await until(lambda: state(a.parts, "db")["fence"] == "locks", "the test of the locks")
        added = await b.parts.shared_pools.add(request)
        assert (added["fence"], added["fence_seconds"], added["fence_risk"]) == ("locks", 20, "")

        # A QEMU without its locks promises none.
        await a.parts.inventory.update(vm.id, taken=Taken(node="c", node_name="c", at=1.0))
        with dead_hosts_locks(disk_path(a.parts, vm.disks[0])):
            await do(a.parts, a.parts.commands.start, OfVm(vm="db"))
            assert "does not have them back yet" in state(a.parts, "db")["fence_risk"]
            assert Description.decode(a.parts.fencing.hosted.encode_spec(vm.id)).fence is None


@pytest.mark.parametrize("are_free_before", [False, True])
async def test_a_vm_that_lacks_its_locks_migrates_and_gets_them_on_its_next_host(
    new_data_directory, tmp_path, monkeypatch, are_free_before
):
    monkeypatch.setattr(locks, "RETRY_SECONDS", 3600 if are_free_before else 0.05)
    async with cluster_of("ab", new_data_directory, tmp_path) as nodes:
        a, b = (one.parts for one in nodes)
        vm = await create(a, "db", pool="team", start=False)
        await a.inventory.update(vm.id, taken=Taken(node="c", node_name="c", at=1.0))
        disk = disk_path(a, vm.disks[0])
        with contextlib.ExitStack() as held:
            held.enter_context(dead_hosts_locks(disk))
            await do(a, a.commands.start, OfVm(vm="db"))
            if are_free_before:
                held.close()
            await ended(a, await a.migration.migrate(MigrateVm(vm="db", to="b"), "test"))
            assert await runs(b)
        await until(lambda: vm_named(b.inventory, "db").taken.locks, "the locks")
        assert is_in_use(disk)


async def test_the_wait_for_a_watchdog_ends_with_a_stop_and_follows_the_vm_through_the_trash(
    new_data_directory, tmp_path
):
    async with cluster_of("a", new_data_directory, tmp_path) as (node,):
        parts, taken = node.parts, taken_awaiting(reset_seconds=3600)
        vm = await create(parts, "db", pool="team", start=False)
        await parts.inventory.update(vm.id, wanted="running", taken=taken)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(parts.fencing.hosted.start_if_desired, vm.id)
            await until(lambda: "the watchdog of a" in state(parts, "db")["why"], "the wait")
            await do(parts, parts.commands.stop, StopVm(vm="db"))
        assert not parts.power.all_guests()
        assert vm_named(parts.inventory, "db").taken == taken
        await do(parts, parts.vms.delete, DeleteVm(vm="db", trash=True))
        [entry] = (await parts.trash.list())["entries"]
        await do(parts, parts.trash.restore, RestoreTrashEntry(entry=entry["id"]))
        [restored] = parts.inventory.vms.values()
        assert restored.taken == taken
        assert Path(restored.disks[0].file).name == Path(vm.disks[0].file).name


async def test_a_vm_starts_once_the_watchdog_has_had_its_time(new_data_directory, tmp_path):
    async with cluster_of("a", new_data_directory, tmp_path) as (node,):
        vm = await create(node.parts, "db", pool="team", start=False)
        await node.parts.inventory.update(vm.id, taken=taken_awaiting(reset_seconds=0.1))
        with dead_hosts_locks(disk_path(node.parts, vm.disks[0])):  # NFS 3 keeps them for ever.
            await do(node.parts, node.parts.commands.start, OfVm(vm="db"))
        assert not vm_named(node.parts.inventory, "db").has_late_writes


async def test_the_copy_ends_once_the_former_host_has_its_pool_and_no_qemu(
    new_data_directory, tmp_path, monkeypatch
):
    is_copying = trio.Event()

    async def copy_for_ever(*arguments):
        is_copying.set()
        await trio.sleep_forever()

    monkeypatch.setattr(copies, "replace_files", copy_for_ever)
    async with cluster_of("ab", new_data_directory, tmp_path) as nodes:
        a, b = (one.parts for one in nodes)
        vm = await create(b, "db", pool="team", start=False)
        taken = taken_awaiting(copies=("team",), copied_from=("a",))
        await b.inventory.update(vm.id, wanted="running", taken=taken)
        # A node that had the VM in between has queued the rename of this.
        (queued := tmp_path / f"team/incoming/c.0123.{vm.id}").touch()
        asked = []

        async def find_lingering_qemu(id):
            asked.append(id)
            return object()

        async with trio.open_nursery() as nursery:
            with monkeypatch.context() as patch:
                patch.setattr(a.hypervisor, "find_own", find_lingering_qemu)
                nursery.start_soon(b.fencing.hosted.start_if_desired, vm.id)
                await is_copying.wait()
                await until(lambda: len(asked) > 1, "a second question")
                assert not b.power.all_guests()
                assert state(b, "db")["failover_wait"]["kind"] == "copy"
        assert await runs(b)
        assert not queued.exists()


@contextlib.asynccontextmanager
async def fenced_vm(new_data_directory, tmp_path):
    async with cluster_of("ab", new_data_directory, tmp_path, failover=True) as (node, _):
        parts = node.parts
        vm = await create(parts, "db", pool="team", on_node_loss="restart")
        await until(lambda: state(parts, "db")["fence"] == "locks", "its fence")
        await until(lambda: not parts.fence.exposed(vm), "its fail-over")
        yield parts, vm


@pytest.mark.usefixtures("on_nfs_4")
async def test_a_killed_qemu_img_suspends_the_promise_until_its_writes_have_ended(
    new_data_directory, tmp_path, monkeypatch
):
    async def be_killed(*arguments):
        raise trio.TooSlowError

    async with fenced_vm(new_data_directory, tmp_path) as (parts, vm):
        with monkeypatch.context() as patch:
            patch.setattr(qemu_img, "_run_qemu_img_process", be_killed)
            for command, is_promised in (("info", True), ("commit", False)):
                with pytest.raises(VmUnresponsiveError):
                    await qemu_img.run(
                        command, disk_path(parts, vm.disks[0]), what="", sandbox=None
                    )
                assert bool(parts.fencing.guards.promise(vm)) == is_promised
        assert "was interrupted" in state(parts, "db")["fence_risk"]
        await until(lambda: vm.id not in killed_writers.vm_ids, "the end of its writes")
        assert state(parts, "db")["fence"] == "locks"


@pytest.mark.usefixtures("on_nfs_4")
async def test_a_round_whose_qemu_has_ended_leaves_its_merge_to_a_task_without_fail_over(
    new_data_directory, tmp_path, monkeypatch
):
    async with fenced_vm(new_data_directory, tmp_path) as (parts, vm):
        consolidate, were_marked = parts.overlays.consolidate, []

        async def lose_qemu_first(*arguments, **options):
            await parts.power.stop(vm, force=True, timeout_seconds=0)
            return await consolidate(*arguments, **options)

        def noting(merge):
            async def note(*arguments):
                were_marked.append(vm.id in parts.fence.marked)
                await merge(*arguments)

            return note

        for name in ("_commit_offline", "_stream_offline"):
            monkeypatch.setattr(OverlayMerger, name, noting(getattr(OverlayMerger, name)))
        monkeypatch.setattr(parts.overlays, "consolidate", lose_qemu_first)
        monkeypatch.setattr(overlays, "FIRST_RETRY_SECONDS", 0.1)
        async with parts.temporary_snapshots.reading(vm, "site-1"):
            await parts.temporary_snapshots.create(vm, "site-1", "", "")
            await write(parts, "write -P 1 0 64k")
        await until(lambda: were_marked, "the merge")
        assert were_marked == [False]


@pytest.mark.usefixtures("on_nfs_4")
async def test_a_disk_that_is_added_while_fail_over_is_off_still_bypasses_the_page_cache(
    new_data_directory, tmp_path
):
    async with fenced_vm(new_data_directory, tmp_path) as (parts, vm):
        await parts.vms.edit(EditVm(vm="db", on_node_loss="wait"))
        await do(parts, parts.disks.add, AddDisk(vm="db", name="data", size_bytes=1 << 20))
        disks = await parts.power.state(vm.id).guest.execute("query-block")
        assert [one["inserted"]["cache"]["direct"] for one in disks] == [True, True]
