"""A launch that is held up after it has got its deadline, so that the launcher freezes it."""

from __future__ import annotations

import pytest
import trio

from novacron.vm.qemu import launcher
from tests.simulation import facts
from tests.simulation.calls import call, run_task
from tests.simulation.qemu.test_in_cluster import check_writes_go_on, newly_protected_vm
from tests.simulation.test_findings import only_ceph
from tests.simulation.world import simulate


async def stopped_vm(world, host):
    vm = await newly_protected_vm(world, host)
    await run_task(host, "vm.stop", vm=vm.id, force=True)
    await trio.sleep(5)
    return vm


async def stall_start(world, host):
    """Return a VM whose start waits just before the request to the launcher, and the wait's end."""
    vm = await stopped_vm(world, host)
    reached, over = trio.Event(), trio.Event()

    def gate(function, args):
        if function is not launcher._open_log or reached.is_set():
            return None
        reached.set()
        return over

    host.thread_gates.append(gate)
    await call(host, "vm.start", vm=vm.id)
    await reached.wait()
    return vm, over


def test_a_vm_starts_although_its_deadline_has_passed_on_the_way_to_the_launcher():
    async def scenario(world):
        host = world.hosts[0]
        vm, over = await stall_start(world, host)
        await trio.sleep(15)
        over.set()
        await trio.sleep(10)
        await check_writes_go_on(world, vm, host)

    simulate(scenario, seed=1, prepare=only_ceph)


@pytest.mark.parametrize("stalls", [2, 3])
def test_a_vm_starts_although_its_repeated_launch_is_held_up_too(stalls):
    async def scenario(world):
        host = world.hosts[0]
        vm = await stopped_vm(world, host)
        waits = [trio.Event() for _ in range(stalls)]

        def gate(function, args):
            """A call that was held passes the gates again."""
            if function is not launcher._open_log or not waits:
                return None
            return waits.pop(0) if waits[0].is_set() else waits[0]

        host.thread_gates.append(gate)
        await call(host, "vm.start", vm=vm.id)
        for over in list(waits):
            await trio.sleep(20)
            over.set()
        await trio.sleep(10)
        assert sum(event.text.endswith("db is frozen") for event in world.trace.events) == stalls
        await check_writes_go_on(world, vm, host)

    simulate(scenario, seed=1, prepare=only_ceph)


def test_a_frozen_launch_ends_if_its_vm_has_failed_over_meanwhile():
    async def scenario(world):
        host = world.hosts[0]
        vm, over = await stall_start(world, host)
        await trio.sleep(3)
        host.freeze_node()
        over.set()
        await trio.sleep(30)
        host.thaw_node()
        await trio.sleep(10)
        assert not facts.has_record(host, vm.id)
        assert not host.qemu.qemus()

    simulate(scenario, seed=1, prepare=only_ceph)
