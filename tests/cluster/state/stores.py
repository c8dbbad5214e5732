"""Stores on the servers of the tests."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import cast

import trio

from bench.servers.etcd import EtcdCluster
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.engine import StateEngine
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.engine import EtcdEngine, init_state
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.gossip.store import GossipStore
from novacron.cluster.state.messages import READ, WATCH, WRITE
from novacron.cluster.state.remote import RemoteEngine, Sessions
from novacron.cluster.state.server import StateServer
from novacron.config.schema import NetworkSettings
from novacron.network import Network
from novacron.network.session import PeerSession
from tests.network.authority import Authority, Certificates, node_id
from tests.network.conftest import Node
from tests.waiting import until

FRAME = NetworkSettings().max_frame_bytes
"""The largest that nodes say to each other."""


class _Line:
    """A session with the node that keeps the state, without the network between the two."""

    node_id = "asking"

    def __init__(self, serving: StateServer) -> None:
        self._handlers = {
            READ: serving.handle_read_request,
            WRITE: serving.handle_write_request,
            WATCH: serving.handle_watch_request,
        }

    def session(self, node_id: str) -> _Line:
        return self

    def abandoned_requests(self, label: str) -> int:
        return 0

    async def request(self, method: str, body: bytes, *, within: float, label: str) -> bytes:
        with trio.fail_after(within):
            answer = await self._handlers[method](cast(PeerSession, self), body)
        assert max(len(body), len(answer)) < FRAME
        return answer


def remote_engine(serving: StateServer) -> RemoteEngine:
    return RemoteEngine("another", cast(Sessions, _Line(serving)))


@asynccontextmanager
async def asking(engine: StateEngine, *, voter: bool = True) -> AsyncIterator[StateClient]:
    """A client on a node that asks another one, which has *engine*."""
    serving = StateServer(lambda: engine, lambda node_id: voter)
    remote = remote_engine(serving)
    yield StateClient(f"test-{uuid.uuid4()}", lambda: [remote])
    await serving.aclose()


@asynccontextmanager
async def etcd_store(etcd: EtcdCluster) -> AsyncIterator[StateClient]:
    """A client of its own, with every member to choose from."""
    members = [Member(Address(member.client)) for member in etcd.members]
    await init_state(members[0])
    engines = [EtcdEngine(member) for member in members]
    try:
        yield StateClient(f"test-{uuid.uuid4()}", lambda: engines)
    finally:
        for member in members:
            await member.aclose()


@asynccontextmanager
async def gossiping(
    root: Path, count: int, **settings: int
) -> AsyncIterator[tuple[list[GossipStore], list[Network]]]:
    """The stores of *count* nodes that know each other, and their networks."""
    authority = Authority(root)
    nodes = [Node(n, Certificates(authority, node_id(n)), **settings) for n in range(1, count + 1)]
    stores = [GossipStore(node.id, node.network) for node in nodes]
    async with trio.open_nursery() as nursery:
        for number, (node, store) in enumerate(zip(nodes, stores, strict=True)):
            for method, handler in store.exchange.handlers.items():
                node.network.register_handler(method, handler)
            await node.start(nursery)
            for other in nodes[:number]:
                await node.network.reach(other.address)
        await until(
            lambda: all(len(store.exchange.connected_peers()) == count - 1 for store in stores)
        )
        for store in stores:
            nursery.start_soon(store.exchange.run)
        yield stores, [node.network for node in nodes]
        nursery.cancel_scope.cancel()
