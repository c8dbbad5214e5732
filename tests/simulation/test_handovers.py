"""Faults strike either end of a migration between any two steps of its hand-over.

That takes a few milliseconds, so the random faults of a campaign seldom meet it.
"""

from __future__ import annotations

import itertools
from functools import cache, partial

import pytest
import trio

from novacron.cluster.fence import known_owners
from novacron.cluster.state.errors import StateUnknownError
from novacron.orchestration.fence.handovers import DOUBT_SECONDS
from novacron.orchestration.fence.keys import OWNER_PREFIX
from novacron.orchestration.migration.requests import MigrateVm
from tests.orchestration.qemu_host import create
from tests.sampling import share
from tests.simulation import facts
from tests.simulation.calls import call, list_vms
from tests.simulation.qemu.test_in_cluster import check_writes_go_on, migrate, protected_vm
from tests.simulation.waits import wait_for, wait_until_it_runs, wait_until_protected
from tests.simulation.world import simulate

pytestmark = pytest.mark.slow

POINTS = 24
"""How many of the hand-over's steps are struck, at even distances."""
FAULT_SECONDS = {"power_off": 130, "kill_node": 1, "freeze_node": 40, "isolate": 40}
OUTLASTING_SECONDS = 25
"""Longer than the leases of a node and of NFS, and than either end waits for a silent peer."""
CASES = [
    *itertools.product(("shared", "replica"), FAULT_SECONDS, ("source", "destination", "both"))
]


def begin(fault, host):
    host.world.links.isolate(host) if fault == "isolate" else getattr(host, fault)()


async def heal(world):
    world.links.heal()
    for host in world.hosts:
        if host.boot is not None and host.boot.process.is_frozen:
            host.thaw_node()
    await world.start_nodes()


async def pause_in_migration(world, kind):
    """Return a VM, and its source and destination, once the source's QEMU has paused the guest."""
    source, destination, _ = world.hosts
    parts, paused = source.boot.parts, trio.Event()
    storage = {"pool": next(iter(world.storage.servers))}
    options = storage if kind == "shared" else {"replicate_seconds": 5}
    vm = await source.boot.call(partial(create, parts, "db", on_node_loss="restart", **options))
    await wait_until_protected(source, vm.id, 20)
    assert not facts.shown_on(source, vm.id)["exposed"]
    [qemu] = source.qemu.qemus()
    world.trace.listeners.append(
        lambda _: qemu.migration.status == "pre-switchover" and paused.set()
    )
    await source.boot.call(parts.migration.migrate, MigrateVm(vm=vm.id, to=destination.name), "t")
    await paused.wait()
    return vm, source, destination


def of_nodes(*hosts):
    processes = [host.boot.process for host in hosts]
    return lambda process, task: process in processes


async def count_steps(world, kind):
    vm, source, destination = await pause_in_migration(world, kind)
    is_node, steps = of_nodes(source, destination), itertools.count()
    inventory = source.boot.parts.inventory.vms

    def count(process, task):
        if is_node(process, task) and vm.id in inventory:
            next(steps)

    world.strike(None, where=count)
    await trio.sleep(5)
    await check_writes_go_on(world, vm, destination)
    return next(steps)


async def strike_handover(world, kind, fault, victims, steps):
    vm, source, destination = await pause_in_migration(world, kind)
    ends = {"source": [source], "destination": [destination], "both": [source, destination]}
    strike = world.strike(
        lambda: [begin(fault, host) for host in ends[victims]],
        after_steps=steps,
        where=of_nodes(source, destination),
    )
    world.trace.listeners.append(
        lambda _: len(facts.guest_hosts(world, vm.id)) > 1 and world.fail(AssertionError("two run"))
    )
    # Without the copied disks of the destination, or without a quorum, nothing can run it.
    can_run = fault == "power_off" and (
        victims == "source" or (victims, kind) == ("destination", "shared")
    )

    def runs_if_it_can():
        return not can_run or facts.guest_hosts(world, vm.id)

    least = min(FAULT_SECONDS[fault], OUTLASTING_SECONDS)
    await trio.sleep(1 + least)
    await wait_for(runs_if_it_can, FAULT_SECONDS[fault] - least, steady=0)
    assert strike.has_struck
    assert runs_if_it_can(), "the VM does not run without the lost host"
    await heal(world)
    await wait_for(lambda: not leftover(world, vm), 100 if victims == "both" else 40)
    [host] = facts.guest_hosts(world, vm.id)
    await check_writes_go_on(world, vm, host)
    assert not (left := leftover(world, vm)), left


def leftover(world, vm):
    """Say what the hand-over has left beside one running VM, with its record and its owner key."""
    qemus = facts.qemus_of(world, vm.id)
    if len(qemus) != 1 or not facts.guest_hosts(world, vm.id):
        return f"the QEMUs {qemus}"
    [(host, _)] = qemus
    if (owners := world.voters.entries(OWNER_PREFIX)) != {OWNER_PREFIX + vm.id: host.id.encode()}:
        return f"the owners {owners}"
    for one in world.hosts:
        parts, ids = one.boot.parts, {vm.id} if one is host else set()
        if (found := (parts.inventory.vms.keys(), parts.fence.marked)) != (ids, ids):
            return f"the records and marks {found} on {one.name}"
        if tasks := parts.tasks.unfinished():
            return f"the tasks {tasks} on {one.name}"
    return ""


@cache
def total_steps(kind):
    return simulate(partial(count_steps, kind=kind), seed=1)


@pytest.mark.parametrize(("kind", "fault", "victims"), CASES)
def test_one_node_runs_the_vm_after_a_fault_in_its_hand_over(kind, fault, victims):
    total = total_steps(kind)
    # Seven shares no factor with the number of points, so the cases together strike each of them.
    for point in share(range(POINTS), POINTS, 7 * CASES.index((kind, fault, victims))):
        steps = 1 + point * total // POINTS
        options = {"kind": kind, "fault": fault, "victims": victims, "steps": steps}
        try:
            simulate(partial(strike_handover, **options), seed=1)
        except Exception as exc:
            exc.add_note(f"after {steps} of {total} steps")
            raise


def test_a_vm_that_cannot_fail_over_keeps_no_deadline_from_its_migration():
    async def scenario(world):
        source, destination, _ = world.hosts
        vm = await protected_vm(world, source)
        for host in world.hosts:
            host.boot.parts.hosted.failover_obstacle = lambda vm: "its ISO is in a local pool"
        await trio.sleep(5)
        assert not world.voters.entries(OWNER_PREFIX)
        await migrate(source, destination, vm)
        await trio.sleep(30)
        await check_writes_go_on(world, vm, destination)

    simulate(scenario, seed=1)


@pytest.mark.parametrize("seconds", [7, 13, 40])
def test_voters_that_stall_in_a_hand_over_do_not_restart_the_guest(seconds):
    async def scenario(world):
        vm, source, destination = await pause_in_migration(world, "shared")
        ends = [*source.qemu.qemus(), *destination.qemu.qemus()]
        world.voters.stall(seconds)
        await trio.sleep(seconds)
        await wait_for(lambda: not leftover(world, vm), 60)
        [host] = facts.guest_hosts(world, vm.id)
        assert host.qemu.qemus()[0] in ends, "the guest has lost its memory"
        await check_writes_go_on(world, vm, host)

    simulate(scenario, seed=1)


@pytest.mark.parametrize("applies", [False, True])
def test_the_guest_does_not_wait_for_a_destination_that_is_in_doubt(applies):
    """The destination gets no response from the voters, and its commit *applies* late or never."""

    async def scenario(world):
        vm, source, destination = await pause_in_migration(world, "shared")
        handovers, sent = destination.boot.parts.fence.engine.handovers, []
        commit, winner = handovers._commit, destination if applies else source
        [qemu] = winner.qemu.qemus()

        async def unanswered(*arguments):
            sent.append(arguments)
            if applies and len(sent) == 3:
                await commit(*sent[0])
            raise StateUnknownError("no response")

        handovers._commit = unanswered
        source.boot.parts.tasks._running += 100  # As if long tasks had taken every slot.
        await wait_until_it_runs(world, vm.id, DOUBT_SECONDS / 4, on=winner)
        assert winner.qemu.qemus() == [qemu]
        await check_writes_go_on(world, vm, winner)

    simulate(scenario, seed=1)


def test_a_source_that_watches_the_owners_can_take_its_former_vm_over():
    async def scenario(world):
        known_owners.MAX_POLLED_OWNERS = -1  # In the simulation's own process.
        source, destination, third = world.hosts
        vm = await protected_vm(world, source)
        await migrate(source, destination, vm)
        third.boot.parts.hosted.is_busy = lambda id: True
        destination.power_off()
        await wait_until_it_runs(world, vm.id, 150, on=source)
        await check_writes_go_on(world, vm, source)

    simulate(scenario, seed=1)


def isolate_at_commit(world, vm, host):
    """Isolate *host* when the VM's owner key next changes, before any node has heard of that."""
    victims = [host]

    def strike(event):
        changes = event.facts["changes"] if event.kind == "commit" else ()
        if victims and any(one.key == OWNER_PREFIX + vm.id for one in changes):
            world.links.isolate(victims.pop())

    world.trace.listeners.append(strike)


def test_a_vm_that_waits_for_a_lost_destination_says_so_and_resumes_when_that_returns():
    """The destination has the only current disks if it has run the guest, which the source cannot tell."""

    async def scenario(world):
        vm, source, destination = await pause_in_migration(world, "replica")
        isolate_at_commit(world, vm, destination)
        await trio.sleep(200)
        assert not facts.guest_hosts(world, vm.id)
        [shown] = await list_vms(world.hosts[2])
        assert shown["failover_wait"]["kind"] == "task"
        assert destination.name in shown["failover_wait"]["what"]
        assert f"{destination.name} has not confirmed" in shown["why"]
        assert "vm.settle" in shown["why"]
        assert shown["exposed"] == f"a migration has handed the VM over to {destination.name}"

        await heal(world)
        await wait_for(lambda: not leftover(world, vm), 40)
        await check_writes_go_on(world, vm, source)
        assert "failover_wait" not in facts.shown_on(source, vm.id)

    simulate(scenario, seed=1)


def test_a_task_that_waits_behind_the_settlement_does_not_hide_it_from_the_list():
    async def scenario(world):
        vm, source, destination = await pause_in_migration(world, "replica")
        isolate_at_commit(world, vm, destination)
        await wait_for(
            lambda: "failover_wait" in facts.shown_on(source, vm.id), 200, steady=OUTLASTING_SECONDS
        )
        await call(source, "vm.stop", vm=vm.id)
        [shown] = await list_vms(source)
        assert shown["failover_wait"]["kind"] == "task"
        assert "vm.settle" in shown["why"]

    simulate(scenario, seed=1)


def test_a_source_without_a_quorum_does_not_advise_to_cancel_the_settlement():
    """That would change nothing while the voters have yet to decide the hand-over."""

    async def scenario(world):
        vm, source, _ = await pause_in_migration(world, "shared")
        inventory = source.boot.parts.inventory.vms
        isolate_at_commit(world, vm, source)
        await trio.sleep(30)
        assert inventory[vm.id].is_leaving
        shown = facts.shown_on(source, vm.id)
        assert shown["why"].endswith("A quorum decides that")
        assert "failover_wait" not in shown

    simulate(scenario, seed=1)
