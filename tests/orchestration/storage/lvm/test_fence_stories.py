"""Single orders of events among the hosts of a shared group, in simulated time."""

import contextlib
import functools
from collections import Counter
from unittest.mock import AsyncMock

import pytest
import trio

from novacron.cluster.state.errors import StateUnknownError
from novacron.errors import NovaCronError
from novacron.orchestration.storage.lvm import fence_core, proof
from novacron.orchestration.storage.lvm.facts import facts_of
from novacron.orchestration.storage.lvm.new_paths import NewPaths
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.lvm.service import reservations
from novacron.vm.storage.pool import PoolUnavailableError
from tests.orchestration.storage.lvm.simulation import simulate

BOTH, NEITHER = [True, True], [False, False]


def run(story, *, vms=0, names="abc", no_lock_out="", **target):
    """Run ``story(world, *hosts)`` once all hosts have registered."""

    async def after_boot(world):
        world.no_lock_out = no_lock_out
        vars(world.target).update(target)
        for host in world.hosts.values():
            host.boot(is_busy=False)
        await trio.sleep(5)
        await story(world, *world.hosts.values())

    return simulate(after_boot, names=names, vms=vms)


def story(**settings):
    """Make a test of a story in which no late write may arrive."""

    def decorate(function):
        @functools.wraps(function, assigned=("__name__", "__module__"))
        def test():
            assert run(function, **settings).violations == []

        del test.__wrapped__
        return test

    return decorate


def hang(world, host, method):
    """Have the next *method* of the service hang before the array, until the event is set."""
    reached, release, service = trio.Event(), trio.Event(), host.service
    serve = service._serve

    async def serve_late(kind, work):
        async def late():
            service._serve = serve
            reached.set()
            await release.wait()
            return await work()

        return await serve(kind, late if kind == method else work)

    service._serve = serve_late
    return reached, release


async def die_in_turn(world, host):
    """Kill a node while its command hangs; return the event that lets the command arrive."""
    reached, release = hang(world, host, "change")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(host.change_metadata)
        await reached.wait()
        host.is_cut_off = True
        host.kill()
        nursery.cancel_scope.cancel()
    return release


def problems(host):
    own = host.group.own
    return [one.code for one in facts_of("san", own.view, 0, host.group).problems]


@story(names="abcde")
async def test_turns_go_round_fairly(world, *hosts):
    async def change(host):
        for _ in range(6):
            await host.change_metadata()

    async with trio.open_nursery() as nursery:
        for host in hosts:
            nursery.start_soon(change, host)
    first_half = Counter(world.turns[:15])
    assert len(world.turns) == 30
    assert all(2 <= first_half[host.id] <= 4 for host in hosts)


@story()
async def test_a_dead_waiter_is_passed_over_and_not_locked_out(world, a, b, c):
    async with a.group.turns.turn(), trio.open_nursery() as nursery:
        nursery.start_soon(b.change_metadata)
        await trio.sleep(1)
        b.is_cut_off = True
        nursery.cancel_scope.cancel()
    assert (await c.group.own.records.turn()).value.waiting == ("b",)
    await c.change_metadata()
    assert world.target.may_write("b") == BOTH


@story()
async def test_a_dead_holder_is_locked_out_and_returns_after_its_command(world, a, b, c):
    release = await die_in_turn(world, a)
    await b.change_metadata()
    world.heal(a, is_busy=False)
    await trio.sleep(60)
    assert world.target.may_write("a") == NEITHER
    assert problems(a) == ["lvm.not_registered"]
    release.set()
    await trio.sleep(5)
    assert world.counts["refused writes"] == 1
    await a.change_metadata()


@story(no_lock_out="untested", has_reservations=False)
async def test_without_reservations_a_dead_holder_blocks_until_an_operator_says_so(world, a, b, c):
    await die_in_turn(world, a)
    with pytest.raises(PoolUnavailableError) as refusal:
        await b.change_metadata()
    assert "novacron pool unlock san a --node-is-off" in refusal.value.remedy
    await trio.sleep(5)
    assert problems(c) == ["lvm.turn_blocked"]
    await c.group.turns.confirm_off("a")
    await b.change_metadata()


@story(no_lock_out="untested", has_reservations=False)
async def test_a_restarted_holder_keeps_the_turn_while_its_command_hangs(world, a, b, c):
    release = await die_in_turn(world, a)
    world.heal(a, is_busy=False)
    with pytest.raises(PoolUnavailableError, match="a has not ended its change"):
        await b.change_metadata()
    release.set()
    await b.change_metadata()


@story(vms=20)
async def test_one_preemption_serves_all_vms_and_the_host_returns_after_the_last(world, a, b, c):
    a.is_cut_off, preempt, preemptions = True, b.service.preempt, []

    async def count(*arguments):
        preemptions.append(arguments)
        await preempt(*arguments)

    b.service.preempt = count
    for id in sorted(world.owners)[1:]:
        await b.take_over(id)
    await trio.sleep(60)
    assert (len(preemptions), world.target.may_write("a")) == (1, NEITHER)
    a.queued["vm7"] += 1
    world.heal(a)
    await trio.sleep(120)
    assert (list(a.vms), world.target.may_write("a")) == (["vm0"], NEITHER)
    a.queued["vm7"] -= 1
    await trio.sleep(5)
    assert world.target.may_write("a") == BOTH


@story()
async def test_two_hosts_cannot_lock_each_other_out(world, a, b, c):
    for host in (a, b):
        host.service.running["change"] += 1  # So that neither returns at once.

    async def lock_out(host, other):
        with contextlib.suppress(NovaCronError):
            await host.group.lock_outs.lock_out(other.id)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(lock_out, a, b)
        nursery.start_soon(lock_out, b, a)
    assert sorted(world.target.may_write(id) for id in "ab") == [NEITHER, BOTH]


@story()
async def test_a_host_without_a_quorum_preempts_nobody_and_gets_no_first_key(world, a, b, c):
    a.is_cut_off = True
    with pytest.raises(NovaCronError):
        await a.group.lock_outs.lock_out("b")
    world.target.log_in_again("ap0")
    world.target.log_in_again("ap1")
    await trio.sleep(120)
    assert (world.target.may_write("a"), world.target.may_write("b")) == (NEITHER, BOTH)
    world.heal(a)
    await trio.sleep(45)
    assert world.target.may_write("a") == BOTH


@story(can_persist=False, can_abort=False)
async def test_the_reservation_returns_after_the_array_has_forgotten_it(world, a, b, c):
    assert problems(a) == ["lvm.not_persistent"]
    world.target.lose_power()
    await trio.sleep(5)
    assert (len(world.target.keys), world.target.kind) == (6, 5)


@story()
async def test_a_removed_node_is_locked_out(world, a, b, c):
    c.is_cut_off = True
    world.removed.append("c")
    await trio.sleep(10)
    assert (a.group.left, world.target.may_write("c")) == ({"c"}, NEITHER)


@story(vms=1)
async def test_a_host_that_has_given_a_vm_up_is_not_locked_out(world, a, b, c):
    a.is_cut_off = True
    await b.take_over("vm0")
    keys = {key for nexus, key in world.target.keys.items() if nexus.startswith("b")}
    del b.vms["vm0"]
    b.group.former_writers.departed.add("vm0")
    await c.take_over("vm0")
    assert keys <= {*world.target.keys.values()}


@story(vms=1)
async def test_a_taker_that_no_spec_names_is_locked_out(world, a, b, c):
    a.is_cut_off, spec = True, world.specs["vm0"]
    await b.take_over("vm0")
    b.is_cut_off, world.specs["vm0"], world.owners["vm0"] = True, spec, ("", 5)
    await c.take_over("vm0")
    await trio.sleep(20)
    assert world.target.may_write("b") == NEITHER


@story(vms=1, no_lock_out="untested")
async def test_an_unproved_pool_refuses_a_takeover(world, a, b, c):
    a.is_cut_off = True
    with pytest.raises(VmUnavailableError, match="refuses fail-over"):
        await b.take_over("vm0")


async def register_during_takeover(world, a, b, c):
    reached, release = hang(world, a, "register")
    world.target.log_in_again("ap0")
    await reached.wait()
    a.is_cut_off = True
    try:
        await b.take_over("vm0")
    except VmUnavailableError as exc:
        world.refusal = exc
    release.set()
    await trio.sleep(30)


def test_a_registration_on_its_way_holds_a_takeover_up(monkeypatch):
    monkeypatch.setattr(NewPaths, "may_add", lambda *arguments: False)
    world = run(register_during_takeover, vms=1)
    assert world.violations == []
    assert "pool unlock san a --node-is-off" in world.refusal.remedy

    async def without_announcing(world, a, b, c):
        a.group.own.announce = AsyncMock(return_value=True)
        await register_during_takeover(world, a, b, c)

    assert run(without_announcing, vms=1).violations


async def lose_state_during_turn(world, a, b, c):
    release = await die_in_turn(world, a)
    world.begin_epoch(keeping=lambda key: False)
    await b.change_metadata()
    release.set()
    await trio.sleep(5)


def test_a_lost_cluster_state_does_not_free_the_turn(monkeypatch):
    assert run(lose_state_during_turn).violations == []
    monkeypatch.setattr(fence_core, "unconfirmed_hosts", lambda *arguments: set())
    assert run(lose_state_during_turn).violations


@pytest.mark.parametrize(
    ("names", "target", "verdict"),
    [
        ("a", {}, ""),
        ("ab", {"paths_per_host": 1}, ""),
        ("a", {"standby": ["ap1"], "can_abort": False, "can_persist": False}, ""),
        ("a", {"paths_per_host": 4, "paths_per_nexus": 2}, ""),
        ("ab", {"paths_per_nexus": 2}, ""),
        ("a", {"enforces": False}, "accepts a write on path ap0 after its key was preempted"),
        ("a", {"has_reservations": False}, "has no SCSI-3 persistent reservations"),
    ],
)
def test_the_proof_judges_the_array_and_leaves_the_host_registered(names, target, verdict):
    async def prove(world, a, *others):
        keys = dict(world.target.keys)
        found = await proof.prove(a.group.own, a.group.turns)
        assert verdict in found if verdict else not found
        assert world.target.keys == keys
        assert not (await a.group.own.read_standing()).value.is_registering

    run(prove, names=names, no_lock_out="untested", **target)


@story(no_lock_out="untested")
async def test_the_proof_waits_for_a_path_in_transition(world, a, b, c):
    world.target.transitions["ap1"] = 10
    assert await proof.prove(a.group.own, a.group.turns) == ""


def test_a_transition_during_the_proof_does_not_condemn_the_array(monkeypatch):
    monkeypatch.setattr(reservations, "TRANSITION_POLL_SECONDS", 0)

    async def prove(world, a):
        try_write = a.service.try_write

        async def begin_transition_after_refusal(path):
            if (result := await try_write(path)) == "refused":
                world.target.transitions[path] = 3
            return result

        a.service.try_write = begin_transition_after_refusal
        assert await proof.prove(a.group.own, a.group.turns) == ""

    run(prove, names="a", no_lock_out="untested")


@pytest.mark.parametrize("is_outcome_known", [True, False])
def test_the_proof_outlasts_the_move_of_the_cluster_state_into_etcd(is_outcome_known):
    async def prove(world, a, b):
        own, announce = a.group.own, a.group.own.announce

        async def announce_in_new_epoch(*arguments):
            own.announce = announce
            world.begin_epoch(keeping=lambda key: True)
            if not is_outcome_known:
                raise StateUnknownError("the cluster state was migrated")
            return await announce(*arguments)

        own.announce = announce_in_new_epoch
        assert await proof.prove(own, a.group.turns) == ""
        assert world.epoch == 2

    run(prove, names="ab", no_lock_out="untested")


@story(down=["ap1"])
async def test_the_proof_needs_every_path(world, a, b, c):
    with pytest.raises(VmUnavailableError, match="path ap1 is down"):
        await proof.prove(a.group.own, a.group.turns)


@story(names="a", paths_per_host=1)
async def test_the_proof_needs_a_second_path_or_host(world, a):
    with pytest.raises(VmUnavailableError, match="no second path"):
        await proof.prove(a.group.own, a.group.turns)
    assert not a.group.own.why_not_writable


@story()
async def test_a_removed_pool_keeps_no_key_and_no_reservation(world, *hosts):
    for host in hosts:
        await host.group.own.leave()
    await trio.sleep(5)
    assert (world.target.keys, world.target.holder, world.entries) == ({}, "", {})
