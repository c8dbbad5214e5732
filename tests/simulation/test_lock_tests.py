"""A VM in an NFS 4 pool is not left without its fence for want of a test of the locks."""

from __future__ import annotations

from functools import partial

import trio

from novacron.orchestration.fence import guards
from novacron.orchestration.fence.hosted import Description, HostedVms
from novacron.orchestration.fence.keys import SPEC_PREFIX
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.host import write_fences
from novacron.orchestration.host.write_fences import HOST_REPORTS
from novacron.orchestration.storage import fence_reports
from novacron.vm.storage.directory import disk_locks, nfs_mounts
from tests.orchestration.qemu_host import create
from tests.simulation import facts
from tests.simulation.qemu.test_in_cluster import protected_vm
from tests.simulation.world import simulate
from tests.waiting import until

PUBLISH_SECONDS = 0.3
"""Enough to publish a spec after an event, and far less than the interval of the polls."""


def only_nfs(world):
    world.shared_pools = {"nfs": "locks"}


async def check_late_write_is_shut_out(world, host, vm):
    pairs = [pair for one in world.hosts if one is not host for pair in ((host, one), (one, host))]
    for pair in pairs:
        world.links.cut(*pair)
    world.storage.hang(host=host.name)
    await trio.sleep(17)  # After the takeover, and within the NFS lease.
    world.storage.heal(host=host.name)
    await trio.sleep(20)
    assert not world.storage.ledger.violations
    assert facts.guest_hosts(world, vm.id) not in ([], [host])


def published_fence(world, vm):
    return Description.decode(world.voters.entries(SPEC_PREFIX)[SPEC_PREFIX + vm.id]).fence


def test_a_new_cluster_tests_its_locks_without_waiting_for_a_poll():
    def prepare(world):
        only_nfs(world)
        fence_reports.POLL_SECONDS = 600

    async def scenario(world):
        host, test_locks = world.hosts[0], fence_reports.FenceReports._test_locks
        may_test = trio.Event()

        async def test_late(self, pool):
            """The first host finds no other that is ready for a test."""
            if self._own.id == host.id and not may_test.is_set():
                return "untested"
            await may_test.wait()
            return await test_locks(self, pool)

        fence_reports.FenceReports._test_locks = test_late
        await world.start_nodes()
        await trio.sleep(5)
        may_test.set()
        options = {"pool": "nfs", "on_node_loss": "restart", "start": True}
        vm = await host.boot.call(partial(create, host.boot.parts, "db", **options))
        await trio.sleep(1)
        await check_late_write_is_shut_out(world, host, vm)

    simulate(scenario, seed=1, prepare=prepare, boot=False)


def test_a_fence_is_published_as_soon_as_the_locks_have_passed_their_test():
    async def untested(self, pool):
        return "untested"

    async def scenario(world):
        host, test_locks = world.hosts[0], fence_reports.FenceReports._test_locks
        fence_reports.FenceReports._test_locks, guards.POLL_SECONDS = untested, 600
        await world.start_nodes()
        vm = await protected_vm(world, host)
        assert published_fence(world, vm) is None
        fence_reports.FenceReports._test_locks = test_locks
        await until(lambda: facts.shown_on(host, vm.id)["fence"] == "locks", every=0.01)
        await trio.sleep(PUBLISH_SECONDS)
        assert published_fence(world, vm).locks == ("nfs",)

    simulate(scenario, seed=1, prepare=only_nfs, boot=False)


def test_a_host_that_has_not_tested_its_locks_does_not_end_the_fence_of_the_others():
    async def scenario(world):
        host, heir, newcomer = world.hosts
        test_locks = fence_reports.FenceReports._test_locks

        async def test_unless_newcomer(self, pool):
            return "untested" if self._own.id == newcomer.id else await test_locks(self, pool)

        fence_reports.FenceReports._test_locks = test_unless_newcomer
        await world.start_nodes()
        vm = await protected_vm(world, host)
        await check_late_write_is_shut_out(world, host, vm)
        assert facts.guest_hosts(world, vm.id) == [heir]

    simulate(scenario, seed=1, prepare=only_nfs, boot=False)


def test_a_node_that_starts_alone_keeps_the_result_of_its_test():
    async def scenario(world):
        host = world.hosts[0]
        await protected_vm(world, host)
        for one in world.hosts:
            one.power_off()
        host.power_on()
        boot = await host.start_node()
        await trio.sleep(30)
        return (
            boot.process.read(boot.parts.context.cluster.view, HOST_REPORTS)[host.id]
            .pools["nfs"]
            .locks
        )

    assert simulate(scenario, seed=1, prepare=only_nfs) == "passed"


def test_a_node_that_restarts_keeps_the_fence_in_the_published_spec():
    async def scenario(world):
        host = world.hosts[0]
        vm = await protected_vm(world, host)
        await trio.sleep(10)
        host.kill_node()
        await trio.sleep(2)
        open_services, promises = FenceServices.open, []
        describe = HostedVms.describe

        async def open_and_show(self):
            await open_services(self)
            self.guards.promise(vm)  # As for a list, before the cluster state has loaded.

        def describe_and_note(self, *arguments):
            spec = describe(self, *arguments)
            promises.append(Description.model_validate_json(spec).fence)
            return spec

        write_fences.CACHE_SECONDS = 5.0  # However long the state takes to load.
        FenceServices.open, HostedVms.describe = open_and_show, describe_and_note
        await host.start_node()
        await trio.sleep(10)
        assert promises
        assert all(one and one.locks == ("nfs",) for one in promises)

    simulate(scenario, seed=1, prepare=only_nfs)


def test_the_fence_of_an_adopted_qemu_is_published_as_soon_as_that_has_its_guard():
    async def scenario(world):
        host, may_guard, guard = world.hosts[0], trio.Event(), guards.VmGuards._guard
        vm = await protected_vm(world, host)

        async def guard_late(*arguments):
            await may_guard.wait()
            await guard(*arguments)

        host.kill_node()
        guards.VmGuards._guard = guard_late
        await host.start_node()
        await until(lambda: published_fence(world, vm) is None, every=0.01)
        may_guard.set()
        await trio.sleep(PUBLISH_SECONDS)
        assert published_fence(world, vm).locks == ("nfs",)

    simulate(scenario, seed=1, prepare=only_nfs)


def test_a_mount_that_changes_during_the_wait_proves_nothing_before_its_test():
    async def scenario(world):
        host, *others = world.hosts
        vm = await protected_vm(world, host)
        await trio.sleep(10)
        world.storage.hang(host=host.name)  # So that the server keeps its locks.
        host.power_off()
        while not any(facts.has_record(one, vm.id) for one in others):
            await trio.sleep(0.05)
        read_mount, is_locked = nfs_mounts.read_mount, disk_locks.is_locked_for_takeover
        test_locks = fence_reports.FenceReports._test_locks

        async def fail(self, pool):
            return "failed"

        # The same files through a gateway, which keeps locks of its own.
        nfs_mounts.read_mount = lambda path: read_mount(path)._replace(source="gateway:/nfs")
        disk_locks.is_locked_for_takeover = lambda path, by_writer: False
        fence_reports.FenceReports._test_locks = fail
        await trio.sleep(30)
        [heir] = [one for one in others if facts.has_record(one, vm.id)]
        assert heir.boot.parts.inventory.get(vm.id).has_late_writes
        assert "do not stop the other hosts" in facts.shown_on(heir, vm.id)["why"]
        nfs_mounts.read_mount, disk_locks.is_locked_for_takeover = read_mount, is_locked
        fence_reports.FenceReports._test_locks = test_locks
        await trio.sleep(30)
        assert facts.guest_hosts(world, vm.id) == [heir]

    simulate(scenario, seed=1, prepare=only_nfs)
