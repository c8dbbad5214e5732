"""Hosts that fail together come back one by one, in simulated time."""

import math

import pytest
import trio

from novacron.cluster.fence.stragglers import MAX_QUIET_SECONDS, MAX_WAIT_SECONDS, Stragglers
from novacron.cluster.state.store import Revision
from tests.orchestration.fence.simulation import World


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
