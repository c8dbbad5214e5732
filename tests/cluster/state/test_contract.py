"""The contract of the shared state on every way to it."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import cast

import pytest
import trio
import trio.testing

from bench.servers.etcd import EtcdCluster
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.engine import EtcdEngine, init_state
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.gossip.store import PREFIX, prefix_of
from novacron.cluster.state.hybrid import HybridStore
from novacron.cluster.state.messages import encode_message_body, unpack
from novacron.cluster.state.mode import GossipMode
from novacron.cluster.state.server import StateServer
from novacron.cluster.state.store import StateStore
from novacron.data_directory import DataDirectory
from novacron.network.session import PeerSession
from tests.cluster.state.stores import asking, etcd_store, gossiping, remote_engine
from tests.contracts.check_state import CASES, Case
from tests.network.authority import node_id

Opener = Callable[[Path, EtcdCluster], AbstractAsyncContextManager[StateStore]]


@asynccontextmanager
async def embedded(root: Path, etcd: EtcdCluster) -> AsyncIterator[StateStore]:
    state = EmbeddedState(root / "state.db", DataDirectory(root))
    assert await state.open() == []
    yield StateClient("node", lambda: [state])
    await state.close()


@asynccontextmanager
async def raft(root: Path, etcd: EtcdCluster) -> AsyncIterator[StateStore]:
    async with etcd_store(etcd) as store:
        yield store


@asynccontextmanager
async def remote(root: Path, etcd: EtcdCluster) -> AsyncIterator[StateStore]:
    """By way of a node that keeps the state in its file."""
    state = EmbeddedState(root / "state.db", DataDirectory(root))
    await state.open()
    async with asking(state) as store:
        yield store
    await state.close()


@asynccontextmanager
async def remote_raft(root: Path, etcd: EtcdCluster) -> AsyncIterator[StateStore]:
    """By way of a voter."""
    member = Member(Address(etcd.members[0].client))
    await init_state(member)
    async with asking(EtcdEngine(member)) as store:
        yield store
    await member.aclose()


@asynccontextmanager
async def gossip(root: Path, etcd: EtcdCluster) -> AsyncIterator[StateStore]:
    """And whatever a case leaves, another node has as well."""
    async with gossiping(root, 2) as (stores, _):
        yield stores[0]
        here, there = [(await store.list(PREFIX)).entries for store in stores]
        assert [entry[:2] for entry in here] == [entry[:2] for entry in there]


@asynccontextmanager
async def hybrid(root: Path, etcd: EtcdCluster) -> AsyncIterator[StateStore]:
    async with etcd_store(etcd) as decided, gossiping(root, 1) as ([records], _):
        yield HybridStore(decided, records, GossipMode(decided, records))


ENGINES: dict[str, Opener] = {
    "embedded": embedded,
    "raft": raft,
    "remote": remote,
    "remote_raft": remote_raft,
    "gossip": gossip,
    "hybrid_raft": hybrid,
    "hybrid_gossip": hybrid,
}


async def test_a_node_that_stops_lets_those_go_who_wait_for_changes(tmp_path: Path) -> None:
    state = EmbeddedState(tmp_path / "state.db", DataDirectory(tmp_path))
    await state.open()
    serving = StateServer(lambda: state, lambda node_id: True)
    revision = (await StateClient("node", lambda: [state]).list("")).revision
    asked = encode_message_body({"prefix": "", "after": list(revision), "within": 60})
    answers = []

    async def wait() -> None:
        answers.append(unpack(await serving.handle_watch_request(cast(PeerSession, None), asked)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert answers == []
        serving.drain()
    assert answers == [{"changes": [], "position": list(revision)}]
    await wait()
    assert answers[1]["error"] == "state.away"
    await serving.aclose()
    await state.close()


async def test_a_watch_leaves_a_node_that_no_longer_holds_the_state(tmp_path: Path) -> None:
    state = EmbeddedState(tmp_path / "state.db", DataDirectory(tmp_path))
    await state.open()
    former_voter = remote_engine(StateServer(lambda: None, lambda node_id: True))
    store = StateClient("node", lambda: [former_voter, state])
    writer = StateClient("writer", lambda: [state])
    before = (await writer.list("")).revision
    await writer.put("key", b"value")
    async with store.watch("key", before) as watch:
        assert [change.value for change in await watch.next()] == [b"value"]
    await state.close()


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
@pytest.mark.parametrize("engine", ENGINES)
async def test_contract(engine: str, case: Case, tmp_path: Path, etcd: EtcdCluster) -> None:
    async with ENGINES[engine](tmp_path, etcd) as store:
        own = prefix_of(node_id(1)) if engine.endswith("gossip") else ""
        await case(store, f"{own}{uuid.uuid4()}/")


async def test_etcd_sends_only_the_unchanged_entries_also_through_a_voter(
    etcd: EtcdCluster,
) -> None:
    member, prefix = Member(Address(etcd.members[0].client)), f"{uuid.uuid4()}/"
    await init_state(member)
    engine = remote_engine(StateServer(lambda: EtcdEngine(member), lambda node_id: True))
    store = StateClient(prefix, lambda: [engine])
    revision = await store.put(f"{prefix}old", b"")
    await store.put(f"{prefix}new", b"")
    page = await engine.page(prefix, "", None, eventual=False, unchanged=revision)
    assert page is not None
    assert [entry.key for entry in page.entries] == [f"{prefix}old"]
    assert (await store.list_unchanged(prefix, revision)).entries == page.entries
    await member.aclose()
