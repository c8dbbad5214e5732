"""Gossip over real sessions."""

from __future__ import annotations

import pytest

from novacron.cluster.state.errors import StateAwayError, StateCompactedError, StateInvalidError
from novacron.cluster.state.gossip.store import KEPT, PREFIX
from novacron.cluster.state.messages import GOSSIP
from novacron.cluster.state.store import LARGEST_VALUE, Delete, Put
from tests.cluster.state.stores import gossiping


async def test_a_commit_longer_than_a_frame_comes_whole_and_only_its_owner_changes_it(tmp_path):
    async with gossiping(tmp_path, 3, max_frame_bytes=65536) as ((a, b, c), _):
        puts = [Put(a.own + "large", bytes(LARGEST_VALUE)), Put(a.own + "small", b"1")]
        async with c.watch(PREFIX, (await c.list(PREFIX)).revision) as watch:
            await a.commit((), puts)
            assert [change[:2] for change in await watch.next()] == puts
            with pytest.raises(StateInvalidError, match="no record of this node"):
                await b.commit((), [Delete(a.own + "small")])
            await a.delete(a.own + "large")
            assert [change[:2] for change in await watch.next()] == [(a.own + "large", None)]
            for value in (b"2", b"3", b"4"):
                await a.put(a.own + "small", value)
                assert [entry.value for entry in (await b.list(PREFIX)).entries] == [value]
            for _ in range(KEPT):
                await c.put(c.own + "k", b"")
            await c.list(PREFIX)
            with pytest.raises(StateCompactedError):
                await watch.next()


async def test_two_nodes_that_do_not_answer_each_other_hear_by_way_of_a_third(tmp_path):
    async with gossiping(tmp_path, 3) as ((a, _, c), networks):
        # As a release answers that knows no gossip.
        for network in networks[::2]:
            network.remove_handler(GOSSIP)
        async with c.watch(a.own, (await c.list(a.own, "eventual")).revision) as watch:
            await a.put(a.own + "k", b"1")
            assert (await watch.next())[0].value == b"1"
        with pytest.raises(StateAwayError, match="from its owner"):
            await c.get(a.own + "k")
