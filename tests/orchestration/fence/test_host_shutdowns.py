"""Hosts shut down in any order, in simulated time and with clocks that differ by up to 2 %.

The simulation fails whenever a VM runs on two nodes at once, or a launcher's deadline lies beyond
the lease that the stored heartbeat states.
"""

from __future__ import annotations

import contextlib
import math
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from novacron.cluster.fence.core import EXTENSION_SECONDS
from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX, Heartbeat, parse_lease_seconds
from novacron.cluster.state.errors import StateError
from novacron.orchestration.fence.cluster_fence import ClusterFence
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.nodes.departures import Departures
from novacron.orchestration.nodes.scrubs import Scrubs
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.fence.simulation import Memory, World
from tests.orchestration.twins import Switchboard
from tests.sampling import share


class Site(World):
    """Each node has one VM. The first three vote, and the state needs two of them."""

    def __init__(self, seed=0, nodes=3):
        super().__init__(seed, nodes, machines=nodes)
        self.board = Switchboard()
        self.voters = [node.id for node in self.nodes[:3]]
        self.cut_off = []
        """The nodes whose guests could not shut down, because they were frozen."""
        for node in self.nodes:
            self._connect(node)
        self._commit, self.memory.commit = self.memory.commit, self._commit_and_check_deadlines

    def _commit_and_check_deadlines(self, expected, changes):
        revision = self._commit(expected, changes)
        for node in self.nodes:
            if beat := self.memory.entries.get(HEARTBEAT_PREFIX + node.id):
                limit = node.now() + parse_lease_seconds(beat.value)
                assert all(one <= limit for one in node.deadlines.values() if one is not None)
        return revision

    def _connect(self, node):
        voters = SimpleNamespace(current=SimpleNamespace(nodes=self.voters))
        leases = SimpleNamespace(extend_lease=lambda: node.failover.extend_lease())
        node.departures = Departures(
            SimpleNamespace(
                own=Node(node.id, node.id),
                peers=self.board.node(node.id),
                cluster=SimpleNamespace(service=SimpleNamespace(external=(), voter_list=voters)),
                hooks=SimpleNamespace(leases=SimpleNamespace(loaded=leases)),
            )
        )

    def has_quorum(self):
        return sum(id in self.board.nodes for id in self.voters) >= 2

    def lose_power(self, node):
        self.board.nodes.pop(node.id, None)
        node.kill(host=True)

    async def stop_node(self, node):
        async with trio.open_nursery() as leaving:
            leaving.start_soon(node.failover.leave)
            leaving.start_soon(node.departures.leave)
        del self.board.nodes[node.id]
        node.kill(host=False)

    async def shut_down(self, node, after=0.0, drain_seconds=0.0, guest_seconds=120.0):
        """The three steps of the systemd units."""
        await trio.sleep(after)
        await node.departures.announce()
        await trio.sleep(drain_seconds)
        await self.stop_node(node)
        await trio.sleep(guest_seconds)
        if not all(map(node.executes, node.records)):
            self.cut_off.append(node.id)
        self.lose_power(node)

    def power_on(self, nursery, *nodes):
        for node in nodes:
            self._connect(node)
            nursery.start_soon(node.boot)

    def places(self):
        return [self.where(id) for id in self.vms]

    def homes(self):
        return [[node.id] for node in self.nodes]

    async def leave_last_without_quorum(self):
        for node in self.nodes[:2]:
            await self.shut_down(node, guest_seconds=0)


@pytest.mark.parametrize("seed", share(range(60), 6))
def test_every_guest_shuts_down_and_starts_where_it_was(seed):
    site = Site(seed, nodes=3 + seed % 2)
    spread = (0.0, 1.0, 30.0)[seed % 3]

    @site.play
    async def story(nursery):
        async with trio.open_nursery() as hosts:
            for node in site.nodes:
                pauses = [site.random.uniform(0, spread) for _ in range(2)]
                hosts.start_soon(site.shut_down, node, *pauses)
        assert site.cut_off == []
        await trio.sleep(3 * 86400)
        for node in site.random.sample(site.nodes, len(site.nodes)):
            await trio.sleep(site.random.uniform(15, 60))
            site.power_on(nursery, node)
        await trio.sleep(20)
        assert site.places() == site.homes()
        assert site.taken_from == {}


def test_a_host_that_stays_off_loses_its_vms_ten_minutes_after_the_quorum_returns():
    site = Site()
    first, second, last = site.nodes

    @site.play
    async def story(nursery):
        await site.leave_last_without_quorum()
        await site.shut_down(last)
        await trio.sleep(86400)
        site.power_on(nursery, first, second)
        await trio.sleep(580)
        assert site.where("vm-2") == []
        await trio.sleep(50)
        taken_by = site.where("vm-2")
        assert taken_by in ([first.id], [second.id])
        site.power_on(nursery, last)
        await trio.sleep(20)
        assert (site.where("vm-2"), last.records) == (taken_by, {})


def test_a_slow_clock_freezes_an_isolated_guest_before_returning_voters_take_it():
    site = Site()
    first, second, last = site.nodes
    first.pace, second.pace, last.pace = 1.02, 1.02, 0.98

    @site.play
    async def story(nursery):
        await site.leave_last_without_quorum()
        last.messages = -1
        site.power_on(nursery, first, second)
        await trio.sleep(540)
        assert site.where("vm-2") == [last.id]
        await trio.sleep(90)
        assert site.where("vm-2") in ([first.id], [second.id])


@pytest.mark.parametrize("how", ["power cut", "node stop", "older release"])
def test_merely_losing_the_quorum_freezes(how):
    site = Site()
    first, second, last = site.nodes

    @site.play
    async def story(nursery):
        await site.shut_down(first, guest_seconds=0)
        if how == "power cut":
            site.lose_power(second)
        elif how == "node stop":
            await site.stop_node(second)
        else:
            site.board.nodes[last.id].methods.clear()
            await site.shut_down(second, guest_seconds=0)
        await trio.sleep(10)
        assert not last.executes("vm-2")
        site.power_on(nursery, first, second)


def test_the_long_lease_has_the_released_format_and_starts_no_vm():
    site = Site()

    @site.play
    async def story(nursery):
        await site.leave_last_without_quorum()
        await trio.sleep(10)
        for node in site.nodes:
            counter, seconds = site.memory.entries[HEARTBEAT_PREFIX + node.id].value.split(b" ")
            assert (counter.isdigit(), seconds) == (True, b"600")
        assert site.nodes[2].executes("vm-2")
        with pytest.raises(VmUnavailableError):
            site.nodes[2].failover.deadline("vm-2", "vm-2")
        site.power_on(nursery, *site.nodes[:2])


@pytest.mark.parametrize("extended", [False, True])
def test_fail_over_is_quick_while_or_once_the_quorum_stays(extended):
    site = Site(nodes=5)
    first, *_, last = site.nodes

    @site.play
    async def story(nursery):
        if extended:
            await last.failover.extend_lease()
            await trio.sleep(EXTENSION_SECONDS + 10)
        else:
            await site.shut_down(first, guest_seconds=0)
        site.lose_power(last)
        await trio.sleep(25)
        assert site.taken_from == {"vm-4": last.id}
        if not extended:
            site.power_on(nursery, first)


def test_no_vm_pauses_or_fails_over_when_a_scrub_of_etcd_costs_the_quorum():
    site = Site(nodes=4)
    tasks = SimpleNamespace(register=lambda *_, **__: None)

    async def work():
        await trio.sleep(3 * EXTENSION_SECONDS)
        site.voters[:], voters = [], list(site.voters)
        for _ in range(60):
            await trio.sleep(0.5)
            assert all(node.executes(id) for node in site.nodes for id in node.records)
        site.voters[:] = voters

    @site.play
    async def story(nursery):
        await Scrubs(None, tasks, site.nodes[0].departures)._with_long_leases(work)
        await trio.sleep(2 * EXTENSION_SECONDS)
        assert (site.places(), site.taken_from) == (site.homes(), {})


def test_a_node_with_fail_over_vms_confirms_no_lease_before_it_has_an_engine():
    site = Site(nodes=4)
    first, last = site.nodes[0], site.nodes[-1]

    @site.play
    async def story(nursery):
        fence = ClusterFence(None, SimpleNamespace(vms={}, observers=[]), None, None, None)
        last.departures._leases.loaded = fence
        assert await first.departures.extend_all_leases() == []
        fence.marked = set(last.records)
        assert await first.departures.extend_all_leases() == [last.id]
        fence.connect(last.failover)
        assert await first.departures.extend_all_leases() == []


@pytest.mark.parametrize("act", ["wait", "start", "release"])
def test_a_node_may_be_cut_off_at_any_point_of_its_way_back_to_short_leases(act):
    async def release(node):
        with contextlib.suppress(StateError, VmUnavailableError):
            await node.failover.release_vm("vm-0", "vm-0")

    async def never_arrives(*arguments):
        await trio.sleep_forever()

    async def story(site, seconds, nursery):
        first = site.nodes[0]
        await first.failover.extend_lease()
        await trio.sleep(EXTENSION_SECONDS - 5)
        deadline = first.failover.deadline("vm-0", "vm-0")
        if act == "release":
            first.failover._owners.release = never_arrives
            nursery.start_soon(release, first)
        await trio.sleep(seconds)
        if act == "start":
            # A launch that was under way reaches the launcher after the renewal.
            first.let_run("vm-0", deadline)
        first.messages = -1
        await trio.sleep(20)
        first.kill(host=True)
        first.messages = math.inf
        site.power_on(nursery, first)

    for seconds in (3, 6, 9, 12):
        site = Site(seconds)
        site.play(partial(story, site, seconds))


@pytest.mark.parametrize("how", ["arrives", "starts"])
def test_a_vm_that_comes_just_as_the_quorum_ends_keeps_running(how):
    site = Site()
    first, second, last = site.nodes

    @site.play
    async def story(nursery):
        await site.shut_down(first, guest_seconds=0)
        await last.failover.extend_lease()
        id = "new" if how == "arrives" else "vm-2"
        last.records[id] = b"description"
        last.let_run(id, last.failover.deadline(id, id))
        last.failover.publisher.notify_changed([id])
        if how == "arrives":
            await trio.sleep(5)
            assert id not in last.marks
        site.lose_power(second)
        await trio.sleep(120)
        assert last.executes(id)
        site.power_on(nursery, first, second)
        await trio.sleep(20)
        assert last.failover.why_unprotected(id) == ""


async def test_a_long_heartbeat_in_flight_outlasts_the_watchdog_update_of_a_short_one():
    memory = Memory()

    async def commit(expected, changes, *, within):
        heart.mark_watchdog_updated()
        return memory.commit(expected, changes)

    async def get(key, *, within):
        return memory.entries.get(key)

    heart = Heartbeat(SimpleNamespace(commit=commit, get=get), "a", lambda: None)
    await heart.send(600)
    await heart.send()
    assert parse_lease_seconds(memory.entries[HEARTBEAT_PREFIX + "a"].value) == 600
