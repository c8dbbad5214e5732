"""A search for a probe file that fails says nothing about the pool in which it has failed."""

from __future__ import annotations

import errno

import trio

from novacron.vm.storage import probes
from tests.simulation import facts
from tests.simulation.qemu.test_in_cluster import protected_vm
from tests.simulation.test_findings import only_ceph
from tests.simulation.world import simulate


def test_a_pool_is_not_marked_as_a_copy_if_only_another_one_finds_the_probe_file():
    failed = []

    def find_in_other_pool(name, pool):
        if not pool.shared:
            return True  # As a second mount of the same export would.
        failed.append(name)
        raise OSError(errno.EIO, "Input/output error")

    async def scenario(world):
        host = world.hosts[0]
        probes.probe_exists = find_in_other_pool  # In the simulation's own process.
        vm = await protected_vm(world, host)
        await trio.sleep(10)
        assert failed
        host.power_off()
        await trio.sleep(30)
        assert len(facts.guest_hosts(world, vm.id)) == 1

    simulate(scenario, seed=1, prepare=only_ceph)
