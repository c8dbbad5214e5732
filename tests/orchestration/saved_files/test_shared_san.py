"""A reader keeps a snapshot's logical volumes open, on a LUN that two hosts share."""

import contextlib
from types import SimpleNamespace

import pytest
import trio

from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.requests import OfVm, StopVm
from novacron.orchestration.host.locks import locked_volume
from novacron.orchestration.saved_files.origins import Place, SnapshotOrigin
from novacron.orchestration.storage.requests import DeleteSnapshot, RestoreSnapshot, TakeSnapshot
from novacron.system import unix_sockets
from novacron.vm.storage.lvm import allocation, wiping
from novacron.vm.storage.lvm.group import group_of
from novacron.vm.storage.nbd import Export
from novacron.vm.storage.pool import PoolUnavailableError
from tests.orchestration.backups.nodes import migrate
from tests.orchestration.disk_contents import assert_clean, mebibytes
from tests.orchestration.qemu_host import MIB, create, do, state, until
from tests.orchestration.replicas import write
from tests.orchestration.storage.lvm.nodes import POOL, san_cluster
from tests.vm.storage.lvm.service import loop_devices
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


@pytest.fixture
async def members(new_data_directory, tmp_path):
    """The first runs db, whose disk is 1, 1, 1 in sunday, 1, 2, 2 in monday, and now 1, 2, 3."""
    async with san_cluster("ab", new_data_directory, tmp_path) as cluster:
        a = cluster.members[0].parts
        await create(a, "db", disk_bytes=3 * MIB, pool=POOL, restart="no")
        for name, command in (("sunday", "write -P 1 0 3M"), ("monday", "write -P 2 1M 2M")):
            await write(a, command)
            await do(a, a.snapshots.create, TakeSnapshot(vm="db", name=name, memory=False))
        await write(a, "write -P 3 2M 1M")
        yield cluster.members


@contextlib.asynccontextmanager
async def reading_monday(parts, directory):
    """Do what a reader does with its origin, and read the disk in place of its QEMU."""
    vm = vm_named(parts.inventory, "db")
    origin = SnapshotOrigin(
        parts.node[Orchestration].host, parts.overlays.shared, vm, vm.snapshots[-1]
    )
    reader, life = SimpleNamespace(origin=origin, failure=None), trio.CancelScope()

    def fail(error):
        reader.failure = error
        life.cancel()

    (directory / "saved-0").unlink(missing_ok=True)

    async def run(task_status):
        with life:
            async with (
                trio.open_nursery() as serving,
                origin.open(Place("reader-0", directory, serving, fail)),
            ):
                task_status.started()
                await trio.sleep_forever()

    async def read():
        data = bytes(await export.read(0, 3 * MIB))
        await origin.confirm()
        return [*data[::MIB]]

    async with trio.open_nursery() as nursery:
        await nursery.start(run)
        async with await unix_sockets.connect(directory / "saved-0") as stream:
            export, reader.read = await Export.open_foreign(stream), read
            yield reader
        life.cancel()


async def delete_snapshot(parts, name):
    result = await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot=name))
    assert "warning" not in result


async def stop(parts):
    await do(parts, parts.commands.stop, StopVm(vm="db", force=True))


async def test_a_stopped_vm_starts_is_rolled_back_and_merged_beside_its_reader(members, tmp_path):
    a = members[0].parts
    await stop(a)
    async with reading_monday(a, tmp_path) as reader:
        assert await reader.read() == [1, 2, 2]
        await do(a, a.commands.start, OfVm(vm="db"))
        await write(a, "write -P 4 0 3M")
        await stop(a)
        await do(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="sunday"))
        assert await reader.read() == [1, 2, 2]
        await delete_snapshot(a, "monday")
        assert reader.failure.why == "the snapshot has been deleted"
    await assert_clean(a)


async def test_a_reader_locks_nothing_that_a_merge_needs(members, tmp_path):
    a = members[0].parts
    await stop(a)
    async with reading_monday(a, tmp_path):
        assert await locked_volume(a.pools, vm_named(a.inventory, "db")) is None
        await delete_snapshot(a, "sunday")
    async with reading_monday(a, tmp_path) as reader:
        assert await reader.read() == [1, 2, 2]
    await assert_clean(a)


async def test_a_vm_migrates_and_its_new_host_frees_what_was_read(members, tmp_path):
    a, b = (one.parts for one in members)
    async with reading_monday(a, tmp_path) as reader:
        assert await reader.read() == [1, 2, 2]
        await migrate(a, "b")
        await until(lambda: reader.failure and state(b, "db")["state"] == "running")
        assert "has left this node" in reader.failure.why
        for name in ("sunday", "monday"):
            await delete_snapshot(b, name)
    assert await mebibytes(b) == [1, 2, 3]
    await assert_clean(b)


async def test_no_host_wipes_a_volume_under_a_reader(members, tmp_path):
    a, b = (one.parts for one in members)
    await stop(a)
    vm, own, other = vm_named(a.inventory, "db"), *(group_of(x.pools.get(POOL)) for x in (a, b))
    async with reading_monday(a, tmp_path) as reader:
        await own.release()
        # As after a takeover of which this node has not heard yet.
        await allocation.free_named(other, [*vm.snapshots[0].disks.values()])
        await wiping.wipe(other)
        assert await reader.read() == [1, 2, 2]
        assert (await other.index()).freed
    await own.release()
    await wiping.wipe(other)
    assert not (await other.index()).freed


async def test_a_reader_ends_when_its_lun_is_gone(members, tmp_path):
    a = members[0].parts
    await stop(a)
    async with reading_monday(a, tmp_path) as reader:
        loop_devices.detach(members[0].lvm_host.device)
        await until(lambda: a.pools.absence_error([POOL]))
        with pytest.raises(PoolUnavailableError):
            reader.origin.check()
