"""A host loses its guests' link while a long task works on one of its VMs."""

from __future__ import annotations

import contextlib
import traceback

import pytest
import trio

from novacron.units import MIB
from tests.simulation import facts
from tests.simulation.bridges import BRIDGE
from tests.simulation.calls import OPERATOR, call, run_task
from tests.simulation.disks import copies
from tests.simulation.qemu.test_in_cluster import check_writes_go_on
from tests.simulation.test_findings import is_in
from tests.simulation.test_lost_pools import only_nfs
from tests.simulation.world import simulate


async def bridged_vm(host):
    fields = {"pool": "nfs", "bridge": BRIDGE, "memory_bytes": 64 * MIB, "disk_bytes": MIB}
    await run_task(host, "vm.create", name="web", on_node_loss="restart", **fields)
    await trio.sleep(40)  # A node that has just started waits longer for proof.
    [vm] = host.boot.parts.inventory.vms.values()
    return vm


def is_copying():
    return any(
        frame.f_code.co_name in ("_backup", "_convert") for frame, _ in traceback.walk_stack(None)
    )


async def export_to_stalled_client(exports, id):
    async with contextlib.aclosing(exports.send(id, OPERATOR.name)) as chunks:
        await anext(chunks)
        await trio.sleep_forever()


@pytest.mark.parametrize("kind", ["vm.clone", "backup.create", "vm.export"])
def test_a_vm_does_not_wait_for_a_long_task(kind):
    async def scenario(world):
        host = world.hosts[0]
        await copies.add_backup_target(host)
        vm = await bridged_vm(host)
        parts, duration = host.boot.parts, world.storage.duration
        async with trio.open_nursery() as nursery:
            if kind == "vm.export":
                nursery.start_soon(host.boot.call, export_to_stalled_client, parts.exports, vm.id)
            else:
                world.storage.duration = lambda: 36_000 if is_copying() else duration()
                fields = {"name": "copy"} if kind == "vm.clone" else {"target": copies.TARGET}
                await call(host, kind, vm=vm.id, **fields)
            await trio.sleep(10)
            host.has_uplink = False
            await trio.sleep(15)
            assert kind in [task.kind for task in parts.tasks.unfinished()]
            await trio.sleep(35)
            [heir] = facts.guest_hosts(world, vm.id)
            assert heir is not host
            await check_writes_go_on(world, vm, heir)
            nursery.cancel_scope.cancel()

    simulate(scenario, seed=1, prepare=only_nfs)


def test_a_vm_tries_another_host_at_once_if_its_destination_is_lost():
    async def scenario(world):
        host, *others = world.hosts
        vm = await bridged_vm(host)

        def lose_destination():
            [destination] = [one for one in others if facts.is_arriving(one, vm.id)]
            destination.power_off()

        world.strike(lose_destination, where=is_in("_secure_copy"))
        host.has_uplink = False
        await trio.sleep(75)
        [heir] = facts.guest_hosts(world, vm.id)
        assert heir is not host

    simulate(scenario, seed=1, prepare=only_nfs)
