"""Gossip over peer sessions: changes are pushed at once, and digests repair missed pushes."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Final

import trio

from novacron.cluster.state.gossip import wire
from novacron.cluster.state.gossip.core import EVERY, GATHER, Changes, Members, Message, Replica
from novacron.cluster.state.messages import GOSSIP, REST
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.fragments import Fragments
from novacron.network.session import PeerSession, RequestHandler
from novacron.observe import Counter

logger = logging.getLogger("novacron.state")

_EXCHANGES: Final = Counter(
    "novacron_state_gossip_exchanges_total",
    "Gossip digests and pushes sent by this node, by outcome.",
    ("outcome",),
)
WITHIN: Final = 10.0
AT_ONCE: Final = 4
LONGEST_PAUSE: Final = 15.0
"""For a peer that does not respond, or whose release lacks gossip."""


class _Peer:
    __slots__ = ("not_before", "pause", "under_way")

    def __init__(self) -> None:
        self.under_way = 0
        self.pause = self.not_before = 0.0


class Exchange:
    """Runs the gossip protocol with this node's peers; *changed* is passed to the replica."""

    def __init__(
        self, node: str, network: Network, changed: Callable[[str, Changes], None]
    ) -> None:
        self.epoch = time.time_ns() // 1000
        self.replica = Replica(node, self.epoch, Random(), self._note)
        self._network = network
        self._changed = changed
        self._fragments = Fragments(REST)
        self._peers: dict[str, _Peer] = {}
        self._news = trio.Event()
        self.handlers: Mapping[str, RequestHandler] = {
            GOSSIP: self._answer,
            REST: self._fragments.tell_rest,
        }

    def others(self) -> list[str]:
        """Sync the gossip membership with the network and return the other members' ids."""
        own = self.replica.node
        ids = {row["node_id"] for row in self._network.nodes()} - {own}
        if ids != self._peers.keys():
            self._peers = {id: self._peers.get(id) or _Peer() for id in ids}
            self.replica.set_members(Members([own, *ids]))
        return sorted(ids)

    def connected(self) -> list[str]:
        return [id for id in self.others() if self._network.session(id) is not None]

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._push, nursery)
            while True:
                self.others()
                self.replica.collect()
                self._start(nursery, self.replica.partners(), self.replica.opening())
                await trio.sleep(EVERY)

    async def merge(self, peers: Iterable[str], within: float) -> dict[str, str]:
        """Fetch the latest records from *peers*; return an error message for each that failed."""
        failures = dict.fromkeys(peers, f"timed out after {within:g} s")

        async def ask(peer: str) -> None:
            failures[peer] = await self._exchange(peer, self.replica.opening())

        with trio.move_on_after(within):
            async with trio.open_nursery() as nursery:
                for peer in failures:
                    nursery.start_soon(ask, peer)
        return {peer: why for peer, why in failures.items() if why}

    def _note(self, owner: str, changes: Changes) -> None:
        self._news.set()
        self._changed(owner, changes)

    async def _push(self, nursery: trio.Nursery) -> None:
        while True:
            await self._news.wait()
            self._news = trio.Event()
            ids, message = self.replica.push()
            if ids:
                self._start(nursery, ids, message)
                await trio.sleep(GATHER)

    def _start(self, nursery: trio.Nursery, ids: Iterable[str], message: Message) -> None:
        for id in ids:
            peer = self._peers[id]
            if peer.under_way < AT_ONCE and peer.not_before <= trio.current_time():
                peer.under_way += 1
                nursery.start_soon(self._tell, id, peer, message)

    async def _tell(self, id: str, peer: _Peer, message: Message) -> None:
        failure = await self._exchange(id, message)
        peer.under_way -= 1
        peer.pause = min(LONGEST_PAUSE, 2 * peer.pause or EVERY) if failure else 0.0
        peer.not_before = trio.current_time() + peer.pause

    async def _exchange(self, peer: str, message: Message) -> str:
        """Run one gossip exchange with *peer*; return an error message, or "" on success."""
        try:
            session = self._network.session(peer) or await self._network.reach(peer)
            if (second := await self._ask(session, message)) is not None:
                await self._ask(session, second)
        except NovaCronError as exc:
            logger.debug("gossip with node %s failed: %s", peer, exc)
            _EXCHANGES.inc("failed")
            return str(exc)
        _EXCHANGES.inc("answered")
        return ""

    async def _ask(self, session: PeerSession, message: Message) -> Message | None:
        body = self._fragments.first(session, wire.encode(message))
        said = await session.request(GOSSIP, body, within=WITHIN)
        answer = wire.decode(await self._fragments.whole(session, said, WITHIN))
        return self.replica.follow_up(session.node_id, answer)

    async def _answer(self, session: PeerSession, body: bytes) -> bytes:
        asked = wire.decode(await self._fragments.whole(session, body, WITHIN))
        if (peer := self._peers.get(session.node_id)) is None:
            self.others()
        else:
            peer.pause = peer.not_before = 0.0
        answer = self.replica.answer(session.node_id, asked)
        return self._fragments.first(session, wire.encode(answer))
