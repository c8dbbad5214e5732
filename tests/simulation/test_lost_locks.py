"""A guest continues after its host's NFS lease has expired, as often as that happens."""

from __future__ import annotations

import trio

from tests.simulation import facts
from tests.simulation.calls import call
from tests.simulation.disks.storage import LEASE_SECONDS
from tests.simulation.qemu.test_in_cluster import check_writes_go_on, protected_vm
from tests.simulation.test_findings import is_in
from tests.simulation.test_lock_tests import only_nfs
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

    simulate(scenario, seed=1, prepare=only_nfs)


def test_a_guest_continues_if_its_destination_has_lost_its_locks_during_the_migration():
    async def scenario(world):
        source, destination, _ = world.hosts
        vm = await protected_vm(world, source)

        def hang_for_a_short_lease():  # A destination that notices the hang aborts the migration.
            world.storage.servers["nfs"].lease_seconds = 2
            world.storage.hang("nfs", destination.name)
            world.scheduler.call_later(3, world.storage.heal)

        world.strike(hang_for_a_short_lease, where=is_in("_secure_copy"))
        await call(source, "vm.migrate", vm=vm.id, to=destination.name)
        await trio.sleep(45)
        assert any("(io-error)" in event.text for event in world.trace.events)
        await check_writes_go_on(world, vm, destination)

    simulate(scenario, seed=1, prepare=only_nfs)


def test_a_host_without_power_keeps_its_locks_until_its_lease_ends():
    async def scenario(world):
        host = world.hosts[0]
        vm = await protected_vm(world, host)
        host.power_off()
        await trio.sleep(LEASE_SECONDS - 1)
        assert not facts.guest_hosts(world, vm.id)
        await trio.sleep(10)
        [taker] = facts.guest_hosts(world, vm.id)
        await check_writes_go_on(world, vm, taker)

    simulate(scenario, seed=1, prepare=only_nfs)
