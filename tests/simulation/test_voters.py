"""The simulated voters keep the state's contract, and fail as etcd does."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from novacron.cluster.state.client import StateClient
from novacron.cluster.state.errors import StateError, StateUnknownError
from novacron.cluster.state.store import Expect, Put
from tests.contracts.check_state import CASES
from tests.simulation.world import simulate


def store_of(host):
    return host.boot.parts.context.cluster.service.store


async def put(host, key, within=15):
    """Return whether the node on *host* could write *key*."""
    try:
        await host.boot.call(partial(store_of(host).put, key, b"value", within=within))
    except StateError:
        return False
    return True


@pytest.mark.parametrize("number", [0, 3], ids=["on a voter", "through a voter"])
def test_the_contract_of_the_state(number):
    async def scenario(world):
        host = world.hosts[number]
        for case in CASES:
            await host.boot.call(case, store_of(host), f"{case.__name__}/")

    simulate(scenario, seed=1, nodes=4)


def test_writes_need_a_majority_of_the_voters():
    async def scenario(world):
        one, two, three, client = world.hosts
        found = []
        for fault in (one.kill_node, two.freeze, two.thaw, three.power_off):
            fault()
            found.append((world.voters.has_quorum(), await put(client, "key")))
        return found

    expected = [(True, True), (False, False), (True, True), (False, False)]
    assert simulate(scenario, seed=1, nodes=4) == expected


def test_the_voter_of_a_frozen_node_still_votes():
    async def scenario(world):
        one, two, three = world.hosts
        one.kill_node()
        two.freeze_node()
        return await put(three, "key")

    assert simulate(scenario, seed=1)


def test_an_isolated_leader_serves_only_stale_reads_until_it_returns():
    async def scenario(world):
        leader = world.voters.leader
        other = next(host for host in world.hosts if host is not leader)
        read = partial(leader.boot.call, store_of(leader).get, "key")
        world.links.isolate(leader)
        assert await put(other, "key")
        assert not await put(leader, "another")
        assert not world.voters.reaches_quorum(leader)
        assert await read("eventual") is None
        with pytest.raises(StateError):
            await read("linearizable")
        world.links.heal()
        assert (await read("linearizable")).value == b"value"
        assert not world.voters.entries("another")

    simulate(scenario, seed=1)


def test_a_commit_whose_answer_is_lost_is_applied_once():
    async def scenario(world):
        host = world.hosts[0]
        assert await put(host, "earlier")
        world.voters.lost_answers = 1.0
        world.scheduler.call_later(3, world.voters.heal)
        began = world.now
        made = await host.boot.call(store_of(host).commit, [Expect("k", None)], [Put("k", b"")])
        changes = [one for one in world.voters.history.changes if one.key == "k"]
        assert [one.revision for one in changes] == [made]
        assert world.now - began > 3

    simulate(scenario, seed=1)


def test_a_late_commit_lands_after_its_writer_has_given_up_and_died():
    async def scenario(world):
        host = world.hosts[0]
        assert await put(host, "earlier")
        world.voters.late_commits = 1.0
        with pytest.raises(StateUnknownError):
            await host.boot.call(partial(store_of(host).put, "key", b"late", within=0.4))
        host.power_off()
        before = world.voters.entries("key")
        await trio.sleep(30)
        return before, world.voters.entries("key")

    assert simulate(scenario, seed=1) == ({}, {"key": b"late"})


def test_one_slow_follower_delays_no_commit_but_two_do():
    async def scenario(world):
        leader, seconds = world.voters.leader, []
        store = StateClient("test", lambda: [world.voters.engines[leader]])
        await store.put("earlier", b"")
        for follower in (host for host in world.hosts if host is not leader):
            world.voters.slow(follower, 0.3)
            began = world.now
            await store.put("key", b"")
            seconds.append(world.now - began)
        return seconds

    one_slow, two_slow = simulate(scenario, seed=1)
    assert one_slow < 0.05
    assert two_slow > 0.15
