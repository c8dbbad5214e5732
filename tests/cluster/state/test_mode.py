"""The mode follows evidence, and a client is told in each what the table of the documentation says."""

from __future__ import annotations

import uuid
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from novacron.cluster.state import mode
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.engine import ZERO_REVISION
from novacron.cluster.state.errors import StateError, StateInvalidError, StateUnavailableError
from novacron.cluster.state.gossip.store import GossipStore, prefix_of
from novacron.cluster.state.messages import READ, WRITE
from novacron.cluster.state.status import build_cluster_status
from novacron.cluster.state.store import Put
from novacron.cluster.state.tolerance import why_no_failover
from tests.cluster.state.nodes import state_nodes
from tests.waiting import DEADLINE, until

PAGE = Path(__file__).parents[3] / "docs" / "internals" / "state.md"


async def test_gossip_mode_begins_after_five_seconds_and_ends_after_three_reads_and_a_merge(
    autojump_clock,
):
    done = []

    async def get(key, *, eventual):
        if not leader.there:
            raise StateUnavailableError("node b", why="it has no leader")
        done.append("read")
        return None, ZERO_REVISION

    async def merge(peers, within):
        done.append("merge" if found.gossip_reason else "merge, too late")

    async def after(seconds, *, there):
        leader.there = there
        done.clear()
        await trio.sleep(seconds)
        return found.gossip_reason

    leader = SimpleNamespace(get=get, there=True)
    gossip = GossipStore(
        "a", SimpleNamespace(nodes=list, is_large=lambda: False, members_version=None)
    )
    gossip.exchange.sync_with = merge
    found = mode.GossipMode(StateClient("a", lambda: [leader]), gossip)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(found.run)
        assert not await after(4, there=False), "an election"
        assert not await after(2, there=True)
        assert not await after(4.9, there=False)
        assert "for 5 s (node b: it has no leader)" in await after(1.2, there=False)
        for _ in range(3):
            assert await after(1.9, there=True), "a link that comes and goes"
            assert await after(6.1, there=False)
        assert not await after(5, there=True)
        assert done[:4] == ["read", "read", "read", "merge"]
        nursery.cancel_scope.cancel()


class Table:
    def __init__(self):
        section = PAGE.read_text().partition("## Modes")[2].partition("\n## ")[0]
        lines = [line.strip("| ") for line in section.splitlines() if line.startswith("|")]
        cells = [line.replace("`", "").split(" | ") for line in lines[2:]]
        self.rows = {row[0]: row[1:] for row in cells}
        self.made, self.refused = [], []

    async def check(self, row, node, other):
        """Hold what *node* is told against each cell of *row*."""
        named, *cells = self.rows.pop(row)
        await in_mode(node, named)
        store, key = node.service.store, str(uuid.uuid4())
        own, others = prefix_of(node.id) + key, prefix_of(other.id) + "known"
        calls = [
            lambda within: store.put(key, b"1", within=within),
            lambda within: store.get("known", within=within),
            lambda within: store.get("known", "eventual", within=within),
            lambda within: store.put(own, b"1", within=within),
            lambda within: store.get(others, within=within),
            lambda within: store.get(others, "eventual", within=within),
        ]
        told = []
        for call, cell in zip(calls, cells, strict=True):
            try:
                told.append("yes" if await call(60 if cell == "yes" else 0.2) else "not there")
            except StateError as exc:
                told.append(exc.code)
        assert told == cells, row
        self.made.append(own)
        (self.made if told[0] == "yes" else self.refused).append(key)


async def in_mode(node, wanted):
    while True:
        view = await build_cluster_status(node.service)
        if view["mode"] == wanted:
            return view["why"]
        await trio.sleep(0.2)


async def write_known(nodes):
    await until(lambda: all(len(node.trust.network.nodes()) == len(nodes) for node in nodes))
    await nodes[0].service.store.put("known", b"1", within=DEADLINE)
    for node in nodes:
        await node.service.store.put(prefix_of(node.id) + "known", b"1")


@pytest.mark.slow
async def test_each_cell_of_the_table(tmp_path_factory, monkeypatch):
    monkeypatch.setattr(mode, "LEADER_TIMEOUT_SECONDS", 1.5)
    monkeypatch.setattr(mode, "PROBE_INTERVAL_SECONDS", 0.2)
    table = Table()
    async with state_nodes(tmp_path_factory.mktemp("file"), 2, voters=1) as (a, b):
        await write_known([a, b])
        await table.check("reaches the node whose file has the state", b, a)
        with pytest.raises(StateInvalidError, match=r"known .*not owned"):
            await b.service.store.commit((), [Put(prefix_of(b.id) + "k", b""), Put("known", b"")])
        await a.stop()
        await table.check("is no voter, and reaches nobody", b, a)
    async with state_nodes(tmp_path_factory.mktemp("set"), 2, mode="gossip") as (a, b):
        await write_known([a, b])
        await table.check("is set to gossip, and reaches all", b, a)
        assert (
            why_no_failover(b.service)
            == b.service.status_report().why_not
            == "dwcp.ass.mode is gossip"
        )
    table.made.clear()
    async with state_nodes(tmp_path_factory.mktemp("voters"), 3) as nodes:
        await split_and_heal(table, *nodes)
    assert not table.rows


async def split_and_heal(table, a, b, c):
    await write_known([a, b, c])
    await until(lambda: not any(why_no_failover(node.service) for node in (a, b, c)))
    await table.check("reaches a leader, as all do", a, b)

    await c.service.voter.stop()
    ways = [(node, method) for node in (a, b) for method in (READ, WRITE)]
    for node, method in ways:
        node.trust.network.remove_handler(method)
    await table.check("reaches other nodes, but no voter", c, a)
    await table.check("reaches a leader, and a node in gossip mode", a, c)
    assert a.service.display_name(c.id) in await in_mode(a, "hybrid")
    for node, method in ways:
        node.trust.network.register_handler(method, node.service.handlers[method])

    await b.stop()
    await table.check("is with the minority of the voters, the other node beyond the cut", a, b)
    c.restart_voter()
    await table.check("is with the majority, the other node beyond the cut", a, b)
    await in_mode(c, "raft")
    for node in (a, c):
        there = [key for key in table.made + table.refused if await node.service.store.get(key)]
        assert there == table.made
