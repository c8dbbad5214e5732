"""A fail-over waits no longer than the manual says, in simulated time."""

import math
import re
from pathlib import Path
from types import SimpleNamespace
from typing import get_args
from unittest import mock

import pytest
import trio

from novacron import responses
from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX, Heartbeat, parse_lease_seconds
from novacron.cluster.fence.stragglers import max_wait_seconds
from novacron.cluster.state.store import Put
from novacron.orchestration.availability.failover.lost_leases import judge_lease, wait_for_silence
from novacron.orchestration.availability.failover.stranded import StrandedVms
from novacron.orchestration.fence.keys import OWNER_PREFIX, TAKEN_PREFIX
from novacron.orchestration.host.failover_waits import WAITS, Wait
from novacron.pacing import clock
from novacron.vm.errors import VmConflictError
from tests.orchestration.fence.simulation import Line, Memory, World


def quick_world(seed=0, nodes=3):
    world = World(seed, nodes=nodes, machines=nodes)
    world.slowest_seconds = 0.05
    return world


def shown_wait(engine, node, *, is_owner=True):
    """Return the wait that *engine*'s node shows for a VM of *node*, with its end counted from now."""
    catalog = SimpleNamespace(is_removed=lambda _: False)
    stranded = SimpleNamespace(_fence=SimpleNamespace(engine=engine), _catalog=catalog)
    owners = {"vm": node.id} if is_owner else {}
    with mock.patch.object(clock, "wall", return_value=0.0):
        return StrandedVms._why_no_takeover(
            stranded, "vm", SimpleNamespace(node=node.id), owners
        ).shown


async def judge_as_off(world, node):
    asked = world.nodes[0]
    await wait_for_silence(Line(world, asked), asked.failover.detector, node.id)
    return judge_lease(asked.failover.detector, "vm", node.id, off_node=node.id, confirmed=True)


def stored_lease_seconds(world, node):
    return parse_lease_seconds(world.memory.entries[HEARTBEAT_PREFIX + node.id].value)


@pytest.mark.parametrize(("nodes", "within"), [(3, 35), (5, 40), (7, 60)])
@pytest.mark.parametrize(("stall", "period"), [(3.5, 7), (4.5, 7), (5, 7), (6, 10)])
def test_slow_voters_delay_a_small_cluster_by_seconds_and_cost_no_living_node_its_vm(
    nodes, within, stall, period
):
    world = quick_world(nodes=nodes)
    dead = world.nodes[-1]

    @world.play
    async def story(nursery):
        nursery.start_soon(world.stall_voters, stall, period)
        await trio.sleep(40)
        dead.kill(host=True)
        assert await world.all_run(within)
        assert set(world.taken_from.values()) == {dead.id}


def test_the_wait_for_returning_nodes_grows_with_the_cluster():
    assert [*map(max_wait_seconds, (3, 5, 7, 12, 25, 1000))] == [20, 25, 49, 144, 600, 600]


def test_a_large_cluster_spares_a_silent_node_for_minutes_while_its_voters_are_slow():
    world = quick_world(nodes=15)

    @world.play
    async def story(nursery):
        nursery.start_soon(world.stall_voters, 4.5, 7)
        await trio.sleep(40)
        await world.cut(world.nodes[-1], 0, 130)
        assert not world.taken_from


@pytest.mark.parametrize("stall", [6, 8, 9.5])
def test_a_node_has_a_whole_lease_to_return_after_a_stall_of_the_voters(stall):
    world = quick_world()

    @world.play
    async def story(nursery):
        nursery.start_soon(world.stall_voters, stall, math.inf)
        await world.cut(world.nodes[-1], 0, stall + 8)
        await trio.sleep(20)
        assert not world.taken_from


def test_elections_do_not_restart_the_long_lease():
    world = quick_world()
    stopped = world.nodes[-1]

    @world.play
    async def story(nursery):
        await stopped.failover.leave()
        stopped.kill(host=True)
        nursery.start_soon(world.stall_voters, 6, 130)
        assert not await world.all_run(600)
        assert await world.all_run(20)


def test_jumps_of_an_observers_clock_expire_no_lease():
    world = quick_world()
    observer, _, silent = world.nodes

    @world.play
    async def story(nursery):
        silent.messages = 0
        while silent.failover.has_lease():
            assert not observer.failover.detector.silent_heartbeat(silent.id)
            observer.ahead += 7
            await trio.sleep(1.1)


@pytest.mark.parametrize("messages", [math.inf, *range(0, 24, 2)])
def test_a_restarted_node_shows_its_vm_as_protected_only_under_the_short_lease(messages):
    """Its link fails after that many *messages*."""
    world = quick_world()
    node, id = world.nodes[-1], world.vms[-1]

    @world.play
    async def story(nursery):
        await node.failover.leave()
        node.kill(host=False)
        await trio.sleep(3)
        node.messages = messages
        nursery.start_soon(node.boot)
        await trio.sleep(0.001)
        with trio.move_on_after(2) as wait:  # Less than the time between two heartbeats.
            while node.failover.why_unprotected(id):
                await trio.sleep(0.001)
        if wait.cancelled_caught:
            assert messages < math.inf
            node.messages = math.inf
            return
        assert stored_lease_seconds(world, node) == 10
        node.kill(host=True)
        assert await world.all_run(20)


def test_a_node_that_was_silent_under_a_long_lease_resumes_no_vm_that_was_recovered():
    world = quick_world()
    heir, _, node = world.nodes
    id = world.vms[-1]

    @world.play
    async def story(nursery):
        await node.failover.extend_lease()
        node.messages = 0
        await trio.sleep(580)
        assert not world.where(id)
        # As `vm recover --node-is-off` does, which leaves the heartbeat alone.
        unchanged = heir.failover.detector.silent_heartbeat(node.id)
        owner = heir.id.encode()
        changes = [Put(OWNER_PREFIX + id, owner), Put(f"{TAKEN_PREFIX}{node.id}/{id}", owner)]
        assert world.memory.commit([unchanged], changes)
        while world.where(id) != [heir.id]:
            await trio.sleep(0.1)
        node.messages = math.inf
        await trio.sleep(30)
        assert id not in node.records


@pytest.mark.parametrize("stop_after", [7, 8.5])
def test_a_vm_runs_on_if_the_short_lease_ends_while_a_clean_stop_asks_for_the_long_one(stop_after):
    world = quick_world()
    node, id = world.nodes[-1], world.vms[-1]

    @world.play
    async def story(nursery):
        await trio.sleep(0.3)
        nursery.start_soon(world.stall_voters, 10, math.inf)
        await trio.sleep(stop_after)
        await node.failover.leave()
        node.kill(host=False)
        await trio.sleep(30)
        assert stored_lease_seconds(world, node) == 600
        assert world.where(id) == [node.id]


async def test_a_long_heartbeat_whose_answer_outlasts_a_short_lease_may_have_been_overruled():
    memory, now, checks = Memory(), [0.0], []

    async def commit(expected, changes, *, within):
        now[0] += answer_seconds
        return memory.commit(expected, changes)

    async def get(key, *, within):
        return memory.entries.get(key)

    store = SimpleNamespace(commit=commit, get=get)
    heart = Heartbeat(store, "a", lambda: checks.append(now[0]), lambda: now[0])
    answer_seconds = 1
    await heart.send()
    answer_seconds = 12
    await heart.send(600)
    assert checks == [13]


def test_the_manual_lists_exactly_the_waits_that_a_node_can_show():
    page = (Path(__file__).parents[3] / "docs/reference/failover-waits.md").read_text()
    listed = re.findall(r"^\| `(\w+)`", page, re.MULTILINE)
    assert listed == [*WAITS]
    assert {*listed} == {*get_args(responses.FailoverWaitKind)}


@pytest.mark.parametrize("kind", ["lease", "planned_stop", "returning_nodes"])
def test_a_vm_fails_over_at_the_time_that_its_wait_shows(kind):
    world = quick_world()
    asked, _, dead = world.nodes

    @world.play
    async def story(nursery):
        if kind == "planned_stop":
            await dead.failover.leave()
        elif kind == "returning_nodes":
            nursery.start_soon(world.stall_voters, 3.5, 7)
            await trio.sleep(60)
        dead.kill(host=True)
        with trio.fail_after(20):
            while (wait := shown_wait(asked.failover, dead)).kind != kind or not wait.until:
                await trio.sleep(0.1)
        world.stalled_until = -math.inf
        drift = 0.02 * wait.until
        assert not await world.all_run(wait.until - drift - 0.5)
        assert await world.all_run(2 * drift + 8)


def test_waits_that_no_time_ends_show_none():
    world = quick_world(nodes=4)
    asked, _, *dead = world.nodes

    @world.play
    async def story(nursery):
        for node in dead:
            node.kill(host=True)
        await trio.sleep(20)
        assert shown_wait(asked.failover, dead[0]) == Wait("silent_nodes")
        assert shown_wait(asked.failover, dead[0], is_owner=False) == Wait("task")
        assert (await judge_as_off(world, dead[0])).has_frozen
        for node in dead:
            nursery.start_soon(node.boot)


def test_an_operator_overrules_the_long_lease_of_a_silent_node_until_its_next_heartbeat():
    world = quick_world()
    asked, _, stopped = world.nodes

    @world.play
    async def story(nursery):
        await stopped.failover.leave()
        stopped.kill(host=True)
        lease = await judge_as_off(world, stopped)
        assert not lease.has_frozen
        assert not stopped.failover.has_lease()
        for off_node, why in (("", "still holds its lease"), (asked.id, "has taken the VM over")):
            with pytest.raises(VmConflictError, match=why):
                judge_lease(
                    asked.failover.detector, "vm", stopped.id, off_node=off_node, confirmed=True
                )
        assert world.memory.commit([lease.silence], [Put("recovered", b"")])
        nursery.start_soon(stopped.boot)
        await trio.sleep(1)
        assert not world.memory.commit([lease.silence], [Put("recovered", b"")])


@pytest.mark.parametrize("is_long", [False, True])
def test_no_operator_overrules_a_node_that_renews_its_lease(is_long):
    world = quick_world()

    @world.play
    async def story(nursery):
        if is_long:
            await world.nodes[-1].failover.extend_lease()
        await trio.sleep(20)
        with pytest.raises(VmConflictError, match="has not been silent"):
            await judge_as_off(world, world.nodes[-1])
