"""The exit of a QEMU from a VM's earlier stay on a node does not stop the VM once it is back."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from novacron.orchestration.host import power
from novacron.orchestration.migration.requests import MigrateVm
from tests.orchestration.qemu_host import create
from tests.simulation.qemu.test_in_cluster import check_writes_go_on, protected_vm
from tests.simulation.world import simulate

pytestmark = pytest.mark.slow


def test_a_destination_starts_the_vm_that_it_takes_over_right_after_the_failed_migration():
    async def scenario(world):
        source, destination, third = world.hosts
        vm = await protected_vm(world, source)
        third.boot.parts.hosted.is_busy = lambda id: True
        [qemu], sending = source.qemu.qemus(), trio.Event()
        world.trace.listeners.append(lambda _: qemu.migration.status == "active" and sending.set())
        request = MigrateVm(vm=vm.id, to=destination.name)
        await source.boot.call(source.boot.parts.migration.migrate, request, "t")
        await sending.wait()
        # The takeover comes before the restart policy sees that the migration's task has ended.
        power.POLL_INTERVAL_SECONDS = 1  # In the simulation's own process.
        source.freeze()
        await trio.sleep(17)
        source.thaw()
        await trio.sleep(30)
        await check_writes_go_on(world, vm, destination)

    simulate(scenario, seed=1)


def test_a_vm_that_is_back_before_its_killed_qemu_is_cleaned_up_starts_afterwards():
    async def scenario(world):
        host = world.hosts[0]
        parts, is_back = host.boot.parts, trio.Event()
        vm = await host.boot.call(partial(create, parts, "db", restart="no", start=True))
        await trio.sleep(5)
        exit_status = parts.hypervisor.exit_status

        async def late_exit_status(id):
            await is_back.wait()
            return await exit_status(id)

        async def leave_and_return():
            record = parts.inventory.get(vm.id)
            await parts.power.state(vm.id).guest.kill()
            await parts.inventory.drop(vm.id)
            await parts.inventory.save(record)
            is_back.set()

        parts.hypervisor.exit_status = late_exit_status
        await host.boot.call(leave_and_return)
        await trio.sleep(30)
        await check_writes_go_on(world, vm, host)

    simulate(scenario, seed=1)
