"""A replica's node is lost while it takes the VM over. Only that node can run the VM afterwards."""

from __future__ import annotations

import pytest
import trio

from novacron.units import MIB
from tests.simulation import facts
from tests.simulation.calls import run_task
from tests.simulation.liveness import Liveness
from tests.simulation.qemu.test_in_cluster import check_writes_go_on
from tests.simulation.test_findings import is_in
from tests.simulation.workload import LOCAL, Workload
from tests.simulation.world import simulate


async def replicated_vm(world, vm):
    """Create *vm* on the first host, and return the host of its replica."""
    host = world.hosts[0]
    fields = {"pool": LOCAL, "memory_bytes": 64 * MIB, "disk_bytes": MIB, "replicate_seconds": 10}
    await run_task(host, "vm.create", name=vm.name, on_node_loss="restart", **fields)
    [vm.id] = host.boot.parts.inventory.vms
    await trio.sleep(15)
    name = facts.shown_on(host, vm.id)["replica"]["node"]
    return next(one for one in world.hosts if one.name == name)


@pytest.mark.parametrize("step", ["promote_replica", "_register_takeover", "_start_unless_stopped"])
def test_the_vm_waits_for_the_node_that_has_taken_it_and_then_runs_there(step):
    async def scenario(world):
        former, workload, violations = world.hosts[0], Workload(world), []
        [vm] = workload.vms = [one for one in workload.vms if one.has_replica]
        liveness = Liveness(world, workload, lambda check, what, vm: violations.append(what))

        async def observe(seconds):
            for _ in range(2 * seconds):
                liveness.observe()
                await trio.sleep(0.5)

        holder = await replicated_vm(world, vm)
        await observe(3)
        strike = world.strike(holder.power_off, where=is_in(step))
        former.power_off()
        await observe(16)
        assert strike.has_struck
        former.power_on()
        former.start_node_soon()
        await observe(60)
        assert not facts.guest_hosts(world, vm.id)
        assert not violations
        holder.power_on()
        holder.start_node_soon()
        await observe(5)
        assert liveness.is_due(vm) or not liveness.is_down(vm)
        await observe(30)
        assert not violations
        await check_writes_go_on(world, vm, holder)
        assert not facts.shown_on(holder, vm.id)["exposed"]

    simulate(scenario, seed=1)
