"""A pool hangs on a host while a task works on one of its VMs, or migrates one to it."""

from __future__ import annotations

import pytest
import trio

from novacron.units import MIB
from tests.simulation import facts
from tests.simulation.calls import call, list_vms, run_task
from tests.simulation.qemu.test_in_cluster import check_writes_go_on, newly_protected_vm
from tests.simulation.test_findings import is_in
from tests.simulation.waits import outlast_start, wait_for, wait_until_it_runs
from tests.simulation.world import simulate


def only_nfs(world):
    world.shared_pools = {"nfs": "locks"}


async def settled_vm(world):
    vm = await newly_protected_vm(world, world.hosts[0])
    await outlast_start()
    return vm


def hang_in(world, function, host):
    """Have the pool hang on *host* once one of its tasks waits inside that function."""
    is_inside = is_in(function)
    return world.strike(
        lambda: world.storage.hang("nfs", host.name),
        where=lambda process, task: process is host.boot.process and is_inside(process, task),
    )


def test_a_guest_goes_on_at_the_source_if_the_pool_of_its_destination_hangs():
    async def scenario(world):
        source, destination, _ = world.hosts
        vm = await settled_vm(world)
        [qemu] = source.qemu.qemus()
        strike = hang_in(world, "_secure_copy", destination)
        await call(source, "vm.migrate", vm=vm.id, to=destination.name)
        await trio.sleep(30)
        assert strike.has_struck
        assert qemu.runs_guest
        world.storage.heal("nfs", destination.name)
        await wait_until_it_runs(world, vm.id, 30, on=source)
        await check_writes_go_on(world, vm, source)

    simulate(scenario, seed=1, prepare=only_nfs)


@pytest.mark.parametrize(
    ("operation", "function"),
    [("migration", "switch_over"), ("arrival", "_register")],
)
def test_a_vm_does_not_wait_for_the_timeouts_of_a_qemu_whose_pool_hangs(operation, function):
    async def scenario(world):
        source, destination, _ = world.hosts
        vm = await settled_vm(world)
        victim = destination if operation == "arrival" else source
        strike = hang_in(world, function, victim)
        await call(source, "vm.migrate", vm=vm.id, to=destination.name)
        await wait_for(
            lambda: strike.has_struck and facts.guest_hosts(world, vm.id) not in ([], [victim]),
            80,
            steady=10,
        )
        assert strike.has_struck
        [host] = facts.guest_hosts(world, vm.id)
        assert host is not victim
        world.storage.heal("nfs", victim.name)
        await wait_until_it_runs(world, vm.id, 30, on=host)
        await check_writes_go_on(world, vm, host)

    simulate(scenario, seed=1, prepare=only_nfs)


def test_a_guest_goes_on_if_its_pool_returns_right_after_the_rollback_has_given_qemu_up():
    async def scenario(world):
        source, destination, _ = world.hosts
        vm = await settled_vm(world)
        hang_in(world, "switch_over", source)
        task = (await call(source, "vm.migrate", vm=vm.id, to=destination.name))["task"]
        await source.boot.call(source.boot.parts.tasks.wait_ended, task["id"])
        world.storage.heal("nfs", source.name)
        await wait_until_it_runs(world, vm.id, 40)
        [host] = facts.guest_hosts(world, vm.id)
        await check_writes_go_on(world, vm, host)

    simulate(scenario, seed=1, prepare=only_nfs)


def test_a_vm_shows_its_wait_for_the_only_host_with_room_if_that_has_had_the_fault_too():
    async def scenario(world):
        host, cordoned, heir = world.hosts
        vm = await settled_vm(world)
        await call(cordoned, "node.cordon")
        world.storage.hang("nfs", host.name)
        world.storage.hang("nfs", heir.name)
        await trio.sleep(25)
        world.storage.heal("nfs", heir.name)
        await trio.sleep(30)
        [listed] = await list_vms(cordoned)
        assert "no other host can take it" in listed["why"]
        return listed.get("failover_wait", {}), facts.has_record(host, vm.id)

    wait, has_stayed = simulate(scenario, seed=1, prepare=only_nfs)
    assert (wait.get("kind"), has_stayed) == ("host_fault", True)
    assert wait["until"]


@pytest.mark.parametrize("end", ["source", "destination"])
def test_a_guest_that_cannot_leave_goes_on_when_its_pool_returns_after_minutes(end):
    async def scenario(world):
        source, destination, _ = world.hosts
        vm = await settled_vm(world)
        victim = source if end == "source" else destination
        strike = hang_in(world, "_release" if victim is source else "_register", victim)
        if victim is source:
            world.strike(destination.kill_node, where=is_in("_release"))
        await call(source, "vm.migrate", vm=vm.id, to=destination.name)
        await trio.sleep(5)
        assert strike.has_struck
        if victim is source:
            await destination.start_node()
        for host in world.hosts:
            if host is not victim:
                await call(host, "node.cordon")
        await trio.sleep(420)
        world.storage.heal("nfs", victim.name)
        await wait_until_it_runs(world, vm.id, 30, on=victim)
        await check_writes_go_on(world, vm, victim)

    simulate(scenario, seed=1, prepare=only_nfs)


def test_a_long_copy_goes_on_while_it_only_slows_the_checks_of_its_pool():
    async def scenario(world):
        source, destination, _ = world.hosts
        fields = {"name": "mail", "memory_bytes": 64 * MIB, "disk_bytes": MIB}
        await run_task(source, "vm.create", **fields)
        [id] = source.boot.parts.inventory.vms
        relief, duration = trio.Event(), world.storage.duration

        def relieve():
            world.storage.duration = duration
            relief.set()

        def overload():
            world.storage.duration = lambda: 240
            destination.thread_gates.append(
                lambda function, args: relief if "verify" in repr(function) else None
            )
            world.scheduler.call_later(50, relieve)

        world.strike(overload, where=is_in("_secure_copy"))
        await run_task(source, "vm.migrate", vm=id, to=destination.name)
        assert relief.is_set()
        assert facts.has_record(destination, id)

    simulate(scenario, seed=1)
