"""``vm recover --node-is-off`` beside the fail-over of the same VM."""

from __future__ import annotations

import pytest
import trio

from novacron.errors import NovaCronError
from tests.simulation import facts
from tests.simulation.calls import list_vms, run_task
from tests.simulation.qemu.test_in_cluster import protected_vm
from tests.simulation.world import simulate


def nfs_3_with_watchdogs(world):
    world.shared_pools, world.has_watchdogs = {"nfs": "plain"}, True


def test_the_assertion_does_not_pass_to_the_node_that_takes_the_vm_over_meanwhile():
    async def scenario(world):
        lost, *others = world.hosts
        vm = await protected_vm(world, lost)
        lost.power_off()
        await trio.sleep(1)
        with pytest.raises(NovaCronError, match=r"has taken (the VM )?over"):
            await run_task(others[0], "vm.recover", name=vm.id, node_is_off=True)
        await trio.sleep(2)
        [listed] = await list_vms(others[0])
        [heir] = [host for host in others if host.name == listed["node"]]
        await run_task(heir, "vm.recover", name=vm.id, node_is_off=True)
        assert facts.guest_hosts(world, vm.id) == [heir]
        return listed["failover_wait"]["kind"]

    assert simulate(scenario, seed=1, prepare=nfs_3_with_watchdogs) == "watchdog"
