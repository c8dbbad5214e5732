"""Faults of the product that a seed has uncovered, each reduced to its order of events."""

from __future__ import annotations

import contextlib
import errno
from functools import partial

import trio

from novacron.orchestration.availability.outages.core import RECOVERY_SECONDS
from novacron.orchestration.storage.snapshots import RemoveFile
from novacron.tasks.record import Task, Undo
from novacron.units import MIB
from novacron.vm.storage import probes
from tests.orchestration.qemu_host import create
from tests.simulation import facts
from tests.simulation.calls import call, list_vms, run_task
from tests.simulation.qemu.test_in_cluster import protected_vm
from tests.simulation.scheduler import ProcessEndedError
from tests.simulation.world import simulate


def is_in(function):
    """Return a condition for ``world.strike``: a task waits inside the function of that name."""
    return lambda process, task: any(
        frame.f_code.co_name == function for frame, _ in task.iter_await_frames()
    )


def only_ceph(world):
    world.shared_pools = {"ceph": "fenced"}


def test_a_forced_stop_fails_if_its_vm_has_failed_over_meanwhile():
    async def scenario(world):
        host = world.hosts[0]
        vm = await protected_vm(world, host)
        world.strike(host.freeze_node, where=is_in("terminate"))
        world.scheduler.call_later(30, host.thaw_node)
        started = await call(host, "vm.stop", vm=vm.id, force=True)
        task = await host.boot.call(host.boot.parts.tasks.wait_ended, started["task"]["id"])
        await trio.sleep(5)
        return task.state, len(facts.guest_hosts(world, vm.id))

    assert simulate(scenario, seed=1, prepare=only_ceph) == ("failed", 1)


def test_a_node_stops_promptly_while_a_migration_removes_its_copy():
    async def scenario(world):
        source, destination, _ = world.hosts
        vm = await protected_vm(world, source)
        boot = source.boot
        world.strike(boot.request_stop, where=is_in("remove_copy"))
        await call(source, "vm.migrate", vm=vm.id, to=destination.name)
        await boot.process.wait_ended()
        await source.start_node()
        await trio.sleep(20)
        hosts = [host.name for host, _ in facts.qemus_of(world, vm.id)]
        return boot.exit_code, hosts, facts.has_record(source, vm.id)

    assert simulate(scenario, seed=1) == (0, ["n2"], False)


def test_a_guest_that_has_a_disk_error_during_its_migration_runs_again():
    async def scenario(world):
        source, destination, _ = world.hosts
        fields = {"name": "batch", "pool": "nfs", "memory_bytes": 64 * MIB, "disk_bytes": MIB}
        await run_task(source, "vm.create", **fields)
        [id] = source.boot.parts.inventory.vms
        # Its locks expire while it is frozen, so its next write fails.
        world.strike(source.freeze, where=is_in("_transfer_vm"))
        world.scheduler.call_later(22, source.thaw)
        await call(source, "vm.migrate", vm=id, to=destination.name)
        await trio.sleep(45)
        has_failed = any("(io-error)" in event.text for event in world.trace.events)
        return has_failed, len(facts.guest_hosts(world, id))

    assert simulate(scenario, seed=1) == (True, 1)


def test_a_node_that_has_listed_a_vm_before_shows_its_wait():
    async def scenario(world):
        host, asked, _ = world.hosts
        await protected_vm(world, host)
        await list_vms(asked)
        await host.stop_node()
        await trio.sleep(20)
        [listed] = await list_vms(asked)
        return listed.get("failover_wait", {}).get("kind")

    assert simulate(scenario, seed=1) == "planned_stop"


def test_a_node_stops_promptly_while_a_drain_migrates_its_vms():
    async def scenario(world):
        host = world.hosts[0]
        vm = await protected_vm(world, host)
        boot = host.boot
        world.strike(boot.request_stop, where=is_in("_transfer_vm"))
        await call(host, "node.drain")
        await boot.process.wait_ended()
        await host.start_node()
        await trio.sleep(30)
        return (
            boot.exit_code,
            len(facts.qemus_of(world, vm.id)),
            len(facts.guest_hosts(world, vm.id)),
        )

    assert simulate(scenario, seed=1) == (0, 1, 1)


def test_a_vm_whose_pool_hangs_in_the_last_flush_of_a_migration_shows_its_wait_and_fails_over():
    async def scenario(world):
        source, destination, asked = world.hosts
        vm = await protected_vm(world, source)
        await trio.sleep(40)  # A node that has just started waits longer for proof.
        world.strike(lambda: world.storage.hang("nfs", source.name), where=is_in("switch_over"))
        await call(source, "vm.migrate", vm=vm.id, to=destination.name)
        waits = set()
        for _ in range(25):
            await trio.sleep(2)
            waits |= {one.get("failover_wait", {}).get("what") for one in await list_vms(asked)}
        assert "its task vm.migrate" in waits
        await trio.sleep(30)
        [host] = facts.guest_hosts(world, vm.id)
        assert host is not source

    def only_nfs(world):
        world.shared_pools = {"nfs": "locks"}

    simulate(scenario, seed=1, prepare=only_nfs)


def test_a_search_for_a_probe_file_that_fails_does_not_mark_the_pool_as_a_copy():
    searches = []

    def fail(name, pool):
        searches.append(name)
        raise OSError(errno.EIO, "Input/output error")

    async def scenario(world):
        host = world.hosts[0]
        probes.probe_exists = fail  # In the simulation's own process.
        vm = await protected_vm(world, host)
        await trio.sleep(10)
        assert searches
        host.power_off()
        await trio.sleep(30)
        assert len(facts.guest_hosts(world, vm.id)) == 1

    simulate(scenario, seed=1, prepare=only_ceph)


def test_a_rollback_in_a_hung_pool_keeps_no_other_vm_of_the_rebooted_host_down():
    async def scenario(world):
        host = world.hosts[0]
        vm = await protected_vm(world, host)
        local = await host.boot.call(partial(create, host.boot.parts, "mail", start=True))

        def hang_and_cut_power():
            world.storage.hang("ceph", host.name)
            host.power_off()

        world.strike(hang_and_cut_power, where=is_in("switch_overlays"))
        with contextlib.suppress(ProcessEndedError):
            await run_task(host, "vm.snapshot", vm=vm.id, name="before", memory=False)
        assert not host.is_on
        host.power_on()
        boot = await host.start_node()
        await trio.sleep(15)
        assert [task.kind for task in boot.parts.tasks.active(vm.id)] == ["vm.snapshot"]
        assert facts.guest_hosts(world, local.id) == [host]
        await run_task(host, "vm.stop", vm=local.id, force=True)
        await trio.sleep(RECOVERY_SECONDS + 60)  # The node has not seen the outage begin.
        [other] = facts.guest_hosts(world, vm.id)
        assert other is not host

    simulate(scenario, seed=1, prepare=only_ceph)


def test_a_stopped_vm_that_always_autostarts_does_so_after_a_slow_rollback():
    async def scenario(world):
        host = world.hosts[0]
        parts = host.boot.parts
        options = {"pool": "ceph", "start": False, "autostart": "always"}
        vm = await host.boot.call(partial(create, parts, "db", **options))
        step = Undo(kind=RemoveFile.KIND, arguments={"pool": "ceph", "file": f"vms/{vm.id}/old"})
        pending = {"state": "failed", "undo": (step,), "rollback_error": "the pool was absent"}
        task = Task(kind="vm.snapshot", subject="db", arguments={}, holds=(vm.id,), **pending)
        await host.boot.call(parts.tasks._add_task, task)
        world.storage.hang("ceph", host.name)
        host.power_off()
        host.power_on()
        boot = await host.start_node()
        await trio.sleep(7)
        assert boot.parts.tasks.awaits_recovery(task.id)
        world.storage.heal("ceph", host.name)
        await trio.sleep(30)
        assert facts.guest_hosts(world, vm.id) == [host]

    simulate(scenario, seed=1, prepare=only_ceph)
