"""The fail-over and the replica of a VM that has left the trash work, and are not only settings."""

from __future__ import annotations

import pytest
import trio

from novacron.units import MIB
from tests.simulation.calls import call, list_vms, run_task
from tests.simulation.qemu.test_in_cluster import check_writes_go_on, hosts_running
from tests.simulation.test_replica_protection import (
    published_holder,
    vm_with_replica,
    wait_protected,
)
from tests.simulation.test_replica_takeover import replicated_vm
from tests.simulation.waits import wait_until_it_runs
from tests.simulation.workload import NFS, Vm
from tests.simulation.world import simulate


async def delete_and_undo(host, vm):
    [entry] = (await run_task(host, "vm.delete", vm=vm.id, force=True, trash=True))["trash"]
    result = await run_task(host, "trash.restore", entry=entry["id"], name=vm.name)
    assert "warning" not in result
    vm.id = result["id"]
    await run_task(host, "vm.start", vm=vm.id)


@pytest.mark.parametrize("holder_is_down", [False, True])
def test_it_fails_over_from_a_new_replica_and_the_former_one_goes(holder_is_down):
    async def scenario(world):
        host, vm = world.hosts[0], vm_with_replica(world)
        first = await replicated_vm(world, vm)
        if holder_is_down:
            first.power_off()
            await trio.sleep(20)
        await delete_and_undo(host, vm)
        first.power_on()
        first.start_node_soon()
        await trio.sleep(120 if holder_is_down else 15)
        await wait_protected(host, vm)
        held = [(await call(one, "replica.list"))["replicas"] for one in world.hosts]
        assert [replica["id"] for replicas in held for replica in replicas] == [vm.id]

        holder = published_holder(world, vm)
        host.power_off()
        await wait_until_it_runs(world, vm.id, 40, on=holder)
        await check_writes_go_on(world, vm, holder)
        assert [one["id"] for one in await list_vms(holder)] == [vm.id]

    simulate(scenario, seed=1)


def test_it_fails_over_in_a_shared_pool():
    async def scenario(world):
        host, vm = world.hosts[0], Vm("db", NFS)
        fields = {"pool": NFS, "memory_bytes": 64 * MIB, "disk_bytes": MIB}
        await run_task(host, "vm.create", name=vm.name, on_node_loss="restart", **fields)
        [vm.id] = host.boot.parts.inventory.vms
        await trio.sleep(15)
        await delete_and_undo(host, vm)
        await wait_protected(host, vm)

        host.power_off()
        await wait_until_it_runs(world, vm.id, 60, away_from=host)
        [taker] = hosts_running(world)
        await check_writes_go_on(world, vm, taker)
        assert [one["id"] for one in await list_vms(taker)] == [vm.id]

    simulate(scenario, seed=1)
