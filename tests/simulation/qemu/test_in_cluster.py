"""Real nodes start, adopt, stop, fail over and migrate VMs that run in the fake QEMU."""

from __future__ import annotations

import signal
from functools import partial

import pytest
import trio

from novacron.orchestration.frame.requests import OfVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from tests.orchestration.qemu_host import create, do
from tests.simulation.qemu.watchdog_device import WatchdogDevice
from tests.simulation.waits import (
    wait_for,
    wait_until_it_runs,
    wait_until_protected,
    wait_until_taken_over,
)
from tests.simulation.world import simulate
from tests.waiting import until

SETTLING_SECONDS = 30


async def _create_db(world, host):
    pool = next(iter(world.storage.servers))
    options = {"pool": pool, "on_node_loss": "restart", "start": True}
    return await host.boot.call(partial(create, host.boot.parts, "db", **options))


async def newly_protected_vm(world, host):
    """Create a VM with fail-over in a shared pool, and wait until it is shown as protected."""
    vm = await _create_db(world, host)
    await wait_until_protected(host, vm.id, SETTLING_SECONDS)
    assert hosts_running(world) == [host]
    return vm


async def protected_vm(world, host):
    """The same, once the slowest poll of every node has seen it."""
    vm = await _create_db(world, host)
    await trio.sleep(SETTLING_SECONDS)
    assert hosts_running(world) == [host]
    return vm


def hosts_running(world):
    return [host for host in world.hosts for one in host.qemu.qemus() if one.runs_guest]


async def check_writes_go_on(world, vm, host):
    assert hosts_running(world) == [host]
    assert sum(len(one.qemu.qemus()) for one in world.hosts) == 1
    confirmed = world.storage.ledger.confirmed(vm.id)
    await trio.sleep(10)
    assert world.storage.ledger.confirmed(vm.id) > confirmed
    assert hosts_running(world) == [host]
    assert not world.storage.ledger.violations
    assert not [event for event in world.trace.events if event.kind == "exception"]


async def migrate(source, destination, vm):
    parts = source.boot.parts
    request = MigrateVm(vm=vm.id, to=destination.name)
    return await source.boot.call(do, parts, parts.migration.migrate, request)


def test_a_vm_outlives_its_node_and_is_adopted_stopped_and_started():
    async def scenario(world):
        host = world.hosts[0]
        vm = await newly_protected_vm(world, host)
        (qemu,) = host.qemu.qemus()
        host.kill_node()
        boot = await host.start_node()
        assert boot.parts.power.state(vm.id).guest.process.pid == qemu.pid
        await check_writes_go_on(world, vm, host)
        await boot.call(do, boot.parts, boot.parts.commands.stop, StopVm(vm=vm.id))
        assert (qemu.exit_status, host.qemu.qemus()) == ("exit 0", [])
        await boot.call(do, boot.parts, boot.parts.commands.start, OfVm(vm=vm.id))
        await check_writes_go_on(world, vm, host)

    simulate(scenario, seed=1)


@pytest.mark.parametrize("fault", ["power_off", "kill_node", "freeze_node"])
def test_a_vm_fails_over_and_its_former_qemu_ends(fault):
    async def scenario(world):
        host = world.hosts[0]
        vm = await newly_protected_vm(world, host)
        getattr(host, fault)()
        await wait_until_it_runs(world, vm.id, 120, away_from=host)
        (taker,) = hosts_running(world)
        assert taker is not host
        await check_writes_go_on(world, vm, taker)

    simulate(scenario, seed=2)


def test_a_vm_restarts_after_a_crash_of_the_launcher():
    async def scenario(world):
        host = world.hosts[0]
        vm = await newly_protected_vm(world, host)
        (qemu,) = host.qemu.qemus()
        host.qemu.launcher.crash()
        await wait_for(lambda: qemu.exit_status and hosts_running(world), 30)
        assert qemu.exit_status == "signal 9"
        await check_writes_go_on(world, vm, host)

    simulate(scenario, seed=3)


def test_a_frozen_host_runs_no_guest_and_its_qemu_is_frozen_at_the_thaw():
    async def scenario(world):
        host = world.hosts[0]
        vm = await newly_protected_vm(world, host)
        (qemu,) = host.qemu.qemus()
        host.freeze()
        confirmed = world.storage.ledger.confirmed(vm.id)
        await trio.sleep(10)
        assert world.storage.ledger.confirmed(vm.id) == confirmed
        await wait_until_taken_over(world, vm.id, host, 110)
        (taker,) = hosts_running(world)
        host.thaw()
        await trio.sleep(0.001)
        assert qemu.is_stopped
        await wait_until_it_runs(world, vm.id, 30, on=taker)
        await check_writes_go_on(world, vm, taker)

    simulate(scenario, seed=5)


def test_a_guarded_qemu_is_killed_only_once_its_write_has_ended():
    async def scenario(world):
        host = world.hosts[0]
        vm = await newly_protected_vm(world, host)
        (qemu,) = host.qemu.qemus()
        world.storage.hang(host=host.name)
        await until(lambda: qemu.has_requests, every=0.1)
        launcher = host.boot.parts.hypervisor.launcher
        await host.boot.call(launcher.kill, vm.id, signal.SIGKILL)
        await trio.sleep(5)
        assert qemu.is_stopped
        assert await host.boot.call(launcher.is_ending, vm.id)
        world.storage.heal()
        await trio.sleep(1)
        assert qemu.exit_status == "signal 9"

    simulate(scenario, seed=6)


@pytest.mark.parametrize("resets", [True, False], ids=["working", "broken"])
def test_on_nfs_3_only_the_hosts_watchdog_keeps_a_queued_write_from_the_next_owner(resets):
    def prepare(world):
        world.shared_pools, world.has_watchdogs = {"nfs": "plain"}, True
        if not resets:
            WatchdogDevice.reset = lambda self: None

    async def scenario(world):
        host = world.hosts[0]
        await newly_protected_vm(world, host)
        assert all(one.is_on for one in world.hosts)
        world.links.isolate(host)
        world.storage.hang(host=host.name)
        await until(lambda: set(hosts_running(world)) - {host}, within=120, every=0.1)
        assert host.is_on != resets
        await trio.sleep(5)
        world.storage.heal()
        await trio.sleep(5)
        return [text.partition(":")[0] for text in world.storage.ledger.violations]

    assert simulate(scenario, seed=7, prepare=prepare)[:1] == ([] if resets else ["two writers"])


def test_a_vm_migrates_live_and_back():
    async def scenario(world):
        one, two, _ = world.hosts
        vm = await newly_protected_vm(world, one)
        for source, destination in ((one, two), (two, one)):
            assert (await migrate(source, destination, vm))["downtime_seconds"] > 0
            await trio.sleep(5)
            await check_writes_go_on(world, vm, destination)

    simulate(scenario, seed=4)
