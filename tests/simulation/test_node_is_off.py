"""``vm recover --node-is-off`` beside the fail-over of the same VM."""

from __future__ import annotations

import contextlib

import pytest
import trio

from novacron.errors import NovaCronError
from novacron.units import MIB
from tests.simulation import facts
from tests.simulation.calls import REFUSALS, list_vms, run_task
from tests.simulation.qemu.test_in_cluster import protected_vm
from tests.simulation.test_findings import is_in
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


def test_a_recovery_that_resumes_does_not_believe_that_the_next_host_is_off():
    async def scenario(world):
        lost, asked, heir, *_ = world.hosts
        fields = {"name": "batch", "pool": "nfs", "memory_bytes": 64 * MIB, "disk_bytes": MIB}
        await run_task(lost, "vm.create", **fields)
        [id] = lost.boot.parts.inventory.vms
        await trio.sleep(5)
        lost.power_off()
        await trio.sleep(30)
        world.strike(asked.kill_node, where=is_in("_run_recover_task"))
        with contextlib.suppress(*REFUSALS):
            await run_task(asked, "vm.recover", name=id, node_is_off=True)
        await trio.sleep(30)
        await run_task(heir, "vm.recover", name=id, node_is_off=True, start=False)
        await trio.sleep(5)
        heir.kill_node()
        await trio.sleep(30)
        await asked.start_node()
        await trio.sleep(20)
        assert not facts.has_record(asked, id)
        assert any("has restarted or the VM" in str(one) for one in asked.boot.parts.tasks.list())

    simulate(scenario, seed=1, nodes=5, voters=5)
