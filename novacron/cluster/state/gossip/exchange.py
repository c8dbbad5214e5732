"""Gossip over peer sessions: changes are pushed at once, and digests repair missed pushes.

In a large cluster, a push to every node would make each change cost as much as the cluster is
large. There the network's witnesses are *hubs*: they get the pushes, and the others fetch from one
of them all that has gathered. Nodes that hear no witness use the peers with the lowest ids instead:
the voters may be overloaded, and gossip with everybody would then overload the rest.
"""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Final

import trio

from novacron.cluster.state.gossip import wire
from novacron.cluster.state.gossip.core import (
    GOSSIP_INTERVAL_SECONDS,
    PUSH_INTERVAL_SECONDS,
    Changes,
    GossipReplica,
    Members,
    Message,
)
from novacron.cluster.state.messages import GOSSIP, REST
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.fragments import Fragments
from novacron.network.session import PeerSession, RequestHandler
from novacron.observe import Counter
from novacron.pacing import clock
from novacron.pacing.retry import backoff_delay, seconds_to_tick
from novacron.protocol.session import OVERDUE_PINGS

logger = logging.getLogger("novacron.state")

_EXCHANGES: Final = Counter(
    "novacron_state_gossip_exchanges_total",
    "Gossip digests and pushes sent by this node, by outcome.",
    ("outcome",),
)
REQUEST_TIMEOUT_SECONDS: Final = 10.0
MAX_EXCHANGES_PER_PEER: Final = 4
MAX_BACKOFF_SECONDS: Final = 15.0
"""For a peer that does not respond, or whose release lacks gossip."""
ROUNDS_PER_FETCH: Final = 5
"""With hubs, a node's replica lags by up to this many rounds."""
ROUNDS_PER_VISIT: Final = 60
"""With hubs, a node still meets every other in turn, which lets it drop its tombstones."""
DIALS_PER_ROUND: Final = 2
SPARE_HUBS: Final = 3


class _Peer:
    __slots__ = ("failures", "not_before", "under_way")

    def __init__(self) -> None:
        self.under_way = self.failures = 0
        self.not_before = 0.0


class GossipExchange:
    """Runs the gossip protocol with this node's peers; *changed* is passed to the replica."""

    def __init__(
        self, node: str, network: Network, changed: Callable[[str, Changes], None]
    ) -> None:
        self.epoch = clock.wall_ns() // 1000
        self._random = Random()
        self.replica = GossipReplica(node, self.epoch, self._random, self._on_replica_change)
        self._network = network
        self._changed = changed
        self._fragments = Fragments(REST)
        self._peers: dict[str, _Peer] = {}
        self._changed_owners: set[str] = set()
        """Since the last fetch from a hub."""
        self._has_pushed_news = False
        """Whether a peer has sent changes since then, which it may not have got to the hubs."""
        self._members_version: object = None
        self._has_changes = trio.Event()
        self.handlers: Mapping[str, RequestHandler] = {
            GOSSIP: self._handle_gossip_request,
            REST: self._fragments.serve_fragment,
        }

    def refresh_peers(self) -> list[str]:
        """Sync the gossip membership with the network and return the other members' ids."""
        version = self._network.members_version
        if version != self._members_version:
            self._members_version, own = version, self.replica.node
            ids = {row["node_id"] for row in self._network.nodes()} - {own}
            self._peers = {id: self._peers.get(id) or _Peer() for id in sorted(ids)}
            self.replica.set_members(Members([own, *ids]))
        return list(self._peers)

    def connected_peers(self) -> list[str]:
        return [id for id in self.refresh_peers() if self._network.session(id) is not None]

    async def run(self) -> None:
        """Run a gossip round with a few peers every second, and push changes as they occur."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._push_changes_to_peers, nursery)
            for number in itertools.count():
                self.refresh_peers()
                self.replica.collect_tombstones()
                digest = self.replica.build_digest_message()
                if hubs := self._hubs():
                    self._start_exchanges(nursery, self._choose_visits(number), digest)
                    if number % ROUNDS_PER_FETCH == 0:
                        self._start_exchanges(nursery, [self._random.choice(hubs)], self._fetch())
                else:
                    self._start_exchanges(nursery, self.replica.choose_partners(), digest)
                await trio.sleep(seconds_to_tick(trio.current_time(), GOSSIP_INTERVAL_SECONDS))

    def _hubs(self) -> list[str]:
        if not self._network.is_large():
            return []
        witnesses = [id for id in self._network.witnesses() if id in self._peers]
        return witnesses or list(itertools.islice(filter(self._responds, self._peers), SPARE_HUBS))

    def _responds(self, id: str) -> bool:
        session, now = self._network.session(id), trio.current_time()
        if session is None or self._peers[id].not_before > now:
            return False
        protocol = session.protocol
        return protocol.idle_seconds(now) < OVERDUE_PINGS * protocol.local.ping_interval

    def sources(self) -> list[str]:
        """Return the peers that together have the records of all nodes."""
        peers = self.refresh_peers()
        return self._hubs() or peers

    def _fetch(self) -> Message:
        """Return the request to a hub: while news keeps coming, one that saves a round trip."""
        owners, self._changed_owners = self._changed_owners, set()
        has_pushed_news, self._has_pushed_news = self._has_pushed_news, False
        # After such news or a change of its own, only a digest makes sure that the hub has it.
        if owners and self.replica.node not in owners and not has_pushed_news:
            return self.replica.build_versions_message()
        return self.replica.build_digest_message()

    def _choose_visits(self, number: int) -> Iterable[str]:
        """Choose the other peers of round *number*: gossip also opens the missing sessions."""
        now = trio.current_time()
        absent = [
            id
            for id, peer in self._peers.items()
            if self._network.session(id) is None and not peer.under_way and peer.not_before <= now
        ]
        found = set(self._random.sample(absent, min(DIALS_PER_ROUND, len(absent))))
        if number % ROUNDS_PER_VISIT == 0:
            found.update(self.replica.choose_partners(at_random=0))
        return found

    async def sync_with(self, peers: Iterable[str], timeout_seconds: float) -> dict[str, str]:
        """Fetch the latest records from *peers*; return an error message for each that failed."""
        failures = dict.fromkeys(peers, f"timed out after {timeout_seconds:g} s")

        async def gossip_with_peer(peer: str) -> None:
            failures[peer] = await self._exchange(peer, self.replica.build_digest_message())

        with trio.move_on_after(timeout_seconds):
            async with trio.open_nursery() as nursery:
                for peer in failures:
                    nursery.start_soon(gossip_with_peer, peer)
        return {peer: why for peer, why in failures.items() if why}

    def _on_replica_change(self, owner: str, changes: Changes) -> None:
        self._has_changes.set()
        self._changed_owners.add(owner)
        self._changed(owner, changes)

    async def _push_changes_to_peers(self, nursery: trio.Nursery) -> None:
        while True:
            await self._has_changes.wait()
            self._has_changes = trio.Event()
            ids, message = self.replica.next_push(self._hubs())
            if ids:
                self._start_exchanges(nursery, ids, message)
                await trio.sleep(PUSH_INTERVAL_SECONDS)

    def _start_exchanges(self, nursery: trio.Nursery, ids: Iterable[str], message: Message) -> None:
        """Start gossiping with each peer in *ids* that is neither busy nor in back-off."""
        for id in ids:
            peer = self._peers[id]
            if peer.under_way < MAX_EXCHANGES_PER_PEER and peer.not_before <= trio.current_time():
                peer.under_way += 1
                nursery.start_soon(self._exchange_with_backoff, id, peer, message)

    async def _exchange_with_backoff(self, id: str, peer: _Peer, message: Message) -> None:
        failure = await self._exchange(id, message)
        peer.under_way -= 1
        peer.failures, pause = peer.failures + 1 if failure else 0, 0.0
        if failure:
            pause = backoff_delay(peer.failures, GOSSIP_INTERVAL_SECONDS, MAX_BACKOFF_SECONDS)
        peer.not_before = trio.current_time() + pause * self._random.uniform(0.5, 1.0)

    async def _exchange(self, peer: str, message: Message) -> str:
        """Run one gossip exchange with *peer*; return an error message, or "" on success."""
        try:
            session = self._network.session(peer) or await self._network.reach(peer)
            if (second := await self._send_gossip_message(session, message)) is not None:
                await self._send_gossip_message(session, second)
        except NovaCronError as exc:
            logger.debug("gossip with node %s failed: %s", peer, exc)
            _EXCHANGES.inc("failed")
            return str(exc)
        _EXCHANGES.inc("answered")
        return ""

    async def _send_gossip_message(self, session: PeerSession, message: Message) -> Message | None:
        body = self._fragments.split(session, wire.encode(message))
        first = await session.request(GOSSIP, body, within=REQUEST_TIMEOUT_SECONDS)
        response = wire.decode(
            await self._fragments.reassemble(session, first, REQUEST_TIMEOUT_SECONDS)
        )
        return self.replica.handle_response(session.node_id, response)

    async def _handle_gossip_request(self, session: PeerSession, body: bytes) -> bytes:
        request = wire.decode(
            await self._fragments.reassemble(session, body, REQUEST_TIMEOUT_SECONDS)
        )
        if (peer := self._peers.get(session.node_id)) is None:
            self.refresh_peers()
        else:
            peer.failures, peer.not_before = 0, 0.0
        self._has_pushed_news |= bool(request.deltas)
        response = self.replica.handle_request(session.node_id, request)
        return self._fragments.split(session, wire.encode(response))
