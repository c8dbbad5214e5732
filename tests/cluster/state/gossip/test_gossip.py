"""Gossip over real sessions."""

from __future__ import annotations

import itertools

import pytest
import trio

from novacron.cluster.state.errors import (
    StateCompactedError,
    StateInvalidError,
    StateUnavailableError,
)
from novacron.cluster.state.gossip import exchange
from novacron.cluster.state.gossip.store import MAX_RETAINED_COMMITS, PREFIX
from novacron.cluster.state.messages import GOSSIP
from novacron.cluster.state.store import MAX_VALUE_BYTES, Delete, Put
from tests.cluster.state.stores import gossiping


async def test_a_commit_longer_than_a_frame_comes_whole_and_only_its_owner_changes_it(tmp_path):
    async with gossiping(tmp_path, 3, max_frame_bytes=65536) as ((a, b, c), _):
        puts = [
            Put(a.own_prefix + "large", bytes(MAX_VALUE_BYTES)),
            Put(a.own_prefix + "small", b"1"),
        ]
        async with c.watch(PREFIX, (await c.list(PREFIX)).revision) as watch:
            await a.commit((), puts)
            assert [change[:2] for change in await watch.next()] == puts
            with pytest.raises(StateInvalidError, match="not owned"):
                await b.commit((), [Delete(a.own_prefix + "small")])
            await a.delete(a.own_prefix + "large")
            assert [change[:2] for change in await watch.next()] == [(a.own_prefix + "large", None)]
            for value in (b"2", b"3", b"4"):
                await a.put(a.own_prefix + "small", value)
                assert [entry.value for entry in (await b.list(PREFIX)).entries] == [value]
            for _ in range(MAX_RETAINED_COMMITS):
                await c.put(c.own_prefix + "k", b"")
            await c.list(PREFIX)
            with pytest.raises(StateCompactedError):
                await watch.next()


async def test_two_nodes_that_do_not_answer_each_other_hear_by_way_of_a_third(tmp_path):
    async with gossiping(tmp_path, 3) as ((a, _, c), networks):
        # As a release answers that knows no gossip.
        for network in networks[::2]:
            network.remove_handler(GOSSIP)
        async with c.watch(
            a.own_prefix, (await c.list(a.own_prefix, "eventual")).revision
        ) as watch:
            await a.put(a.own_prefix + "k", b"1")
            assert (await watch.next())[0].value == b"1"
        with pytest.raises(StateUnavailableError, match="from its owner"):
            await c.get(a.own_prefix + "k")


async def test_a_large_cluster_without_witnesses_gossips_through_three_nodes(tmp_path):
    async with gossiping(tmp_path, 7) as ((*_, writer, reader), _):
        assert writer.exchange.sources() == reader.exchange.refresh_peers()[:3]
        before = await reader.list(writer.own_prefix, "eventual")
        async with reader.watch(writer.own_prefix, before.revision) as watch:
            await writer.put(writer.own_prefix + "k", b"1")
            assert (await watch.next())[0].value == b"1"


async def test_a_spare_hub_passes_news_on_to_the_witnesses_of_a_busy_cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(exchange, "ROUNDS_PER_FETCH", 1)
    monkeypatch.setattr(exchange.GossipExchange, "_choose_visits", lambda *_: ())
    async with gossiping(tmp_path, 4) as ((writer, spare, witness, busy), _):
        for store, hub in (writer, spare), (spare, witness), (witness, busy), (busy, witness):
            monkeypatch.setattr(store.exchange, "_hubs", [hub.exchange.replica.node].copy)
        for number in itertools.count():
            await busy.put(busy.own_prefix + "k", b"%d" % number)
            if (await spare.list(busy.own_prefix, "eventual")).entries:
                await writer.put(writer.own_prefix + "k", b"1")
            if (await witness.list(writer.own_prefix, "eventual")).entries:
                break
            assert number < 1000, "the writer's news stays at the spare hub"
            await trio.sleep(0.05)
