"""Everything still works with as many snapshots as a node accepts."""

import pytest
import trio

from novacron.orchestration.frame.requests import EditVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import CloneVm, DeleteSnapshot, TakeSnapshot
from novacron.orchestration.vms import overlays
from novacron.vm.errors import VmConflictError
from tests.orchestration.availability.replication.test_replication import disks, replica
from tests.orchestration.qemu_host import (
    MIB,
    create,
    disk_path,
    ended,
    restore,
    take,
    until,
)
from tests.orchestration.replicas import next_round
from tests.orchestration.replicas import write as write_as_guest
from tests.sampling import soak_only
from tests.vm.disk_files import content, write
from tests.vm_names import id_of, vm_named

BLOCK = 65536


def first_bytes(parts, name, count):
    disk = content(disk_path(parts, vm_named(parts.inventory, name).disks[0]), 0, count * BLOCK)
    return list(disk[::BLOCK])


async def write_block(parts, number):
    vm = vm_named(parts.inventory, "web")
    if (guest := parts.power.state(vm.id).guest) is None:
        write(disk_path(parts, vm.disks[0]), number * BLOCK, BLOCK, number + 1)
        return
    for command in (f"write -P {number + 1} {number * BLOCK} {BLOCK}", "flush"):
        line = f'qemu-io -d device-root/virtio-backend "{command}"'
        assert await guest.execute("human-monitor-command", {"command-line": line}) == ""


@soak_only
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("running", [True, False], ids=["running", "stopped"])
async def test_a_vm_with_the_most_snapshots_can_do_everything(hosts, running):
    count = overlays.MAX_SNAPSHOTS
    began = trio.current_time()

    def done(what):
        print(f"{trio.current_time() - began:6.1f} s  {what}")

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", disk_bytes=32 * MIB, start=running)
        for number in range(count):
            await write_block(a, number)
            await take(a, f"day-{number}", memory=False)
        done("snapshots")
        written = list(range(1, count + 1))
        with pytest.raises(VmConflictError):
            await a.snapshots.create(TakeSnapshot(vm="web", name="more"), "test")
        await ended(a, await a.clones.clone(CloneVm(vm="web", name="copy"), "test"))
        assert first_bytes(a, "copy", count) == written
        done("clone")
        assert sum([len(chunk) async for chunk in a.exports.send(id_of(a, "web"), "test")])
        await until(lambda: not a.tasks.list("active"), "the end of all tasks")
        done("export")
        for name in ("day-0", f"day-{count // 2}", f"day-{count - 1}"):
            deletion = DeleteSnapshot(vm="web", snapshot=name)
            await ended(a, await a.snapshots.delete(deletion, "test"))
        done("three deletions")
        await ended(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        assert first_bytes(b, "web", count) == written
        done("migration")
        await restore(b, f"day-{count - 10}")
        assert first_bytes(b, "web", count) == written[:-9] + [0] * 9
        done("restore")


@soak_only
@pytest.mark.timeout(1200)
async def test_a_vm_with_the_most_snapshots_is_replicated(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "db", disk_bytes=4 * MIB)
        for number in range(overlays.MAX_SNAPSHOTS):
            snapshot = TakeSnapshot(vm="db", name=f"day-{number}", memory=False)
            await ended(a, await a.snapshots.create(snapshot, "test"))
        await a.vms.edit(EditVm(vm="db", replicate_seconds=3600))
        for byte in range(1, 5):
            if byte < 4:
                await write_as_guest(a, f"write -P {byte} 0 4k")
            else:
                await ended(a, await a.commands.stop(StopVm(vm="db", force=True), "test"))
            began = trio.current_time()
            await next_round(a)
            print(f"{trio.current_time() - began:6.1f} s  round {byte}")
            assert await replica(b) == disks(a)
