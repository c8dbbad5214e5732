"""A guest continues after its host's NFS lease has expired, as often as that happens."""

from __future__ import annotations

import trio

from tests.simulation import facts
from tests.simulation.disks.storage import LEASE_SECONDS
from tests.simulation.qemu.test_in_cluster import check_writes_go_on, protected_vm
from tests.simulation.world import simulate


def test_a_guest_keeps_its_qemu_through_two_losses_of_its_locks():
    async def scenario(world):
        host = world.hosts[0]
        vm = await protected_vm(world, host)
        before = facts.qemus_of(world, vm.id)
        for _ in range(2):
            for one in world.hosts:
                world.storage.hang("nfs", one.name)
            await trio.sleep(LEASE_SECONDS + 10)
            world.storage.heal()
            await trio.sleep(25)
            assert facts.qemus_of(world, vm.id) == before
            await check_writes_go_on(world, vm, host)
        assert sum("(io-error)" in event.text for event in world.trace.events) >= 2

    def only_nfs(world):
        world.shared_pools = {"nfs": "locks"}

    simulate(scenario, seed=1, prepare=only_nfs)
