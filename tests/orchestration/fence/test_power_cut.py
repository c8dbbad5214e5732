"""Hosts that fail together come back one by one, in simulated time."""

import math

import pytest
import trio

from novacron.cluster.fence.late_returns import WINDOW_SECONDS, LateReturns
from novacron.cluster.fence.stragglers import (
    MAX_QUIET_SECONDS,
    MAX_WAIT_SECONDS,
    Stragglers,
    max_wait_seconds,
)
from novacron.cluster.state.store import Revision
from novacron.orchestration.availability.failover.lost_leases import judge_lease
from tests.orchestration.fence.simulation import World
from tests.orchestration.fence.test_waits import shown_wait


def test_a_hundred_hosts_keep_their_vms_and_a_dead_one_loses_them():
    world = World(0, nodes=100, machines=100)
    *living, dead = world.nodes

    @world.play
    async def story(nursery):
        for node in world.nodes:
            node.kill(host=True)
        for node in living:
            await trio.sleep(30 if node is living[-1] else 0.3)
            nursery.start_soon(node.boot)
        await trio.sleep(MAX_QUIET_SECONDS + 10)
        assert world.taken_from == {"vm-99": dead.id}


@pytest.mark.parametrize("unaffected", [0, 3])
def test_nodes_keep_their_vms_after_an_overload_but_not_after_their_next_failure(unaffected):
    world = World(0, nodes=20, machines=20)
    starved = world.nodes[unaffected:]

    @world.play
    async def story(nursery):
        for node in starved:
            node.messages = 0
        await trio.sleep(60)
        for node in starved[:-1]:
            node.messages = math.inf
            await trio.sleep(2)
        starved[1].kill(host=True)
        await trio.sleep(10)
        starved[-1].messages = math.inf
        await trio.sleep(8)
        assert set(world.taken_from.values()) == {starved[1].id}


def test_a_trickle_of_returning_nodes_does_not_delay_a_takeover_for_ever():
    stragglers = Stragglers()
    for second in range(int(MAX_WAIT_SECONDS) + 1):
        silent = {str(number): Revision(1, number) for number in range(second // 30, 40)}
        stragglers.observe(second, silent, 100, is_outage=False)
        assert ("39" in stragglers.awaited) == (second < MAX_WAIT_SECONDS)


def is_awaited_after(polls, outage=()):
    stragglers = Stragglers()
    for second in polls:
        stragglers.observe(second, {"a": Revision(1, 1)}, 100, is_outage=second in outage)
    return "a" in stragglers.awaited


def test_gaps_between_polls_do_not_restart_the_longest_wait():
    polls = [second for second in range(900) if second % 40 < 25]
    assert is_awaited_after(second for second in polls if second < MAX_WAIT_SECONDS)
    assert not is_awaited_after(second for second in polls if second <= MAX_WAIT_SECONDS)
    assert not is_awaited_after(polls)


def test_a_long_outage_does_not_use_up_the_wait():
    assert is_awaited_after([0, *range(900, 930)])
    assert is_awaited_after(range(930), outage=range(12, 900))


def test_short_gaps_are_an_outage_only_if_they_repeat():
    assert not is_awaited_after([*range(100), *range(106, 130)])
    assert is_awaited_after([*range(100), 106, *range(113, 130)])


def test_an_operator_is_told_of_the_wait_and_can_end_it():
    world = World(0, nodes=20, machines=1)
    world.slowest_seconds = 0.005
    dead, *living = world.nodes

    @world.play
    async def story(nursery):
        for node in world.nodes:
            node.kill(host=True)
        for node in living:
            nursery.start_soon(node.boot)
        await trio.sleep(16)
        engine = living[0].failover
        wait = shown_wait(engine, dead)
        assert wait.kind == "returning_nodes"
        assert wait.until == pytest.approx(max_wait_seconds(20) - 16, abs=2)
        for confirmed in (False, True):
            lease = judge_lease(engine.detector, "vm-0", dead.id, off_node="", confirmed=confirmed)
            assert lease.has_frozen is confirmed
            assert bool(await engine.detector.fence(dead.id, confirmed=confirmed)) is confirmed


@pytest.mark.parametrize(("late_nodes", "is_spared"), [(8, True), (3, False)])
def test_a_silent_node_is_spared_while_many_others_keep_returning_late(late_nodes, is_spared):
    world = World(0, nodes=12, machines=12)
    world.slowest_seconds = 0.005
    unlucky, dead, *others = world.nodes

    @world.play
    async def story(nursery):
        await trio.sleep(30)
        for turn in range(24):
            nursery.start_soon(world.cut, others[turn % late_nodes], 0, 4.9)
            await trio.sleep(4)
            if turn == 16:
                unlucky.messages = 0
                dead.kill(host=True)
        assert set(world.taken_from) == (set() if is_spared else {"vm-0", "vm-1"})
        unlucky.messages = math.inf
        await trio.sleep(WINDOW_SECONDS + 30)
        assert set(world.taken_from) == ({"vm-1"} if is_spared else {"vm-0", "vm-1"})


def shows_overload(returns_at, *, are_fenced=False):
    """Each node is suspect for the five seconds before its time in *returns_at*."""
    returns, found = LateReturns(), False
    for second in range(100):
        silent = {
            str(node): at - second for node, at in enumerate(returns_at) if 0 < at - second <= 5
        }
        fenced = [key for key, left in silent.items() if are_fenced and left <= 2]
        beats = {key: Revision(1, 2 if key in fenced else 1) for key in silent}
        returns.observe(second, beats, silent, fenced)
        found |= returns.is_overload
    return found


def test_an_election_shows_no_overload_even_beside_a_few_other_late_nodes():
    election = [50, 51, 52, 53] * 10
    assert not shows_overload([10, 20, 30, *election])
    assert shows_overload([10, 20, 25, 30, *election])


def test_nodes_that_return_after_their_fence_show_an_overload():
    assert shows_overload(range(10, 50, 4), are_fenced=True)


def test_a_lasting_overload_does_not_delay_a_takeover_for_ever():
    stragglers = Stragglers()
    for second in range(int(MAX_WAIT_SECONDS) + 1):
        stragglers.observe(second, {"a": Revision(1, 1)}, 100, is_outage=False, is_overload=True)
        assert ("a" in stragglers.awaited) == (second < MAX_WAIT_SECONDS)


def test_a_stall_counts_as_waited_although_most_nodes_look_silent_right_after_it():
    stragglers = Stragglers()
    for second in (one for one in range(29) if one % 7 < 3):
        stragglers.observe(
            second, {"a": Revision(1, 1)}, 3, is_outage=second % 7 == 0, is_overload=True
        )
        assert ("a" in stragglers.awaited) == (second < max_wait_seconds(3))
