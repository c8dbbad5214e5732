"""Spares a node the pings to most of its peers, whose number grows with the cluster.

A few nodes are *witnesses*: they ping every peer, and tell all peers whom they hear whenever that
changes. A session *rests* while every witness that this node hears vouches for its peer. When one
stops, this node pings the peer itself, and so finds it silent as soon as it would have without
resting. If nobody vouches for many peers, the cause may be an overload, which pinging them all
would prolong. They then share a fixed number of pings, and TCP keepalives find the dead hosts.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import trio

from novacron.errors import NetworkError
from novacron.network.errors import RequestFailedError
from novacron.network.members import HEARD, MAX_MEMBERS
from novacron.network.registry import SessionRegistry
from novacron.network.session import PeerSession
from novacron.protocol.codes import ErrorCode, ViolationError
from novacron.protocol.frames import decode_payload, encode_payload
from novacron.protocol.session import MIN_PING_INTERVAL_SECONDS, OVERDUE_PINGS

logger = logging.getLogger("novacron.network")

BATCH_SECONDS: Final = 0.1
"""Between two lists, since a starting cluster opens many sessions at once."""
LISTS_PER_SECOND: Final = 50
"""To all peers together, while the list keeps changing."""
MAX_PINGED_PEERS: Final = 8
"""In one interval, of those that are neither witnesses nor vouched for."""
RECHECKS_PER_PING: Final = 5
"""How often in a ping interval an overdue peer is checked for its return."""
REQUEST_TIMEOUT_SECONDS: Final = 15.0
_UNCONFIRMED: Final = frozenset({""})
"""Stands for what a peer has that has not responded: either list, so it must get one again."""


class Liveness:
    """Lets sessions rest for whose peers the witnesses vouch, and acts as a witness if told to."""

    def __init__(
        self, registry: SessionRegistry, ping_seconds: float, is_witness: Callable[[], bool]
    ) -> None:
        self._is_witness = is_witness
        self._registry = registry
        self._ping_seconds = max(ping_seconds, MIN_PING_INTERVAL_SECONDS)
        self._lists: dict[PeerSession, frozenset[str]] = {}
        """The last list of each witness."""
        self._applied: tuple[int, bool, dict[PeerSession, frozenset[str]]] = (0, False, {})
        """The registry's version, the role and the lists by which sessions were last put to rest."""
        self._heard: frozenset[str] | None = None
        """This node's own list, while it is a witness."""
        self._sent: dict[PeerSession, frozenset[str] | None] = {}
        self._sending: set[PeerSession] = set()

    def witnesses(self) -> list[str]:
        """Return the ids of the other nodes that are witnesses, and that this node hears."""
        return [session.node_id for session in self._lists if self._hears(session)]

    async def run(self) -> None:
        """Check the sessions whenever one opens or closes, or a watched peer may be overdue."""
        async with trio.open_nursery() as nursery:
            while True:
                if not self._registry:
                    await self._registry.wait_changed()
                version = self._registry.version
                is_witness = self._is_witness()
                self._rest_vouched_sessions(is_witness)
                if is_witness or self._sent:
                    self._send_changed_list(nursery, is_witness)
                watched = self._registry if is_witness else self._lists
                pause = min(map(self._seconds_to_next_check, watched), default=self._ping_seconds)
                with trio.move_on_after(pause):
                    if version == self._registry.version:
                        await self._registry.wait_changed()
                    await trio.sleep(BATCH_SECONDS)

    async def handle_list(self, session: PeerSession, body: bytes) -> bytes:
        """Handle ``peers.heard``. Raises ViolationError."""
        fields = decode_payload(body)
        nodes = fields.get("nodes", 0) if isinstance(fields, dict) else 0
        if nodes is None:
            self._lists.pop(session, None)
        elif (
            isinstance(nodes, list)
            and len(nodes) <= MAX_MEMBERS
            and all(isinstance(node, str) for node in nodes)
        ):
            self._lists[session] = frozenset(nodes)
        else:
            raise ViolationError(ErrorCode.MESSAGE, "the peer sent an invalid list of heard nodes")
        self._rest_vouched_sessions(self._is_witness())
        return b""

    def _seconds_until_overdue(self, session: PeerSession) -> float:
        idle = session.protocol.idle_seconds(trio.current_time())
        return OVERDUE_PINGS * self._ping_seconds - idle

    def _hears(self, session: PeerSession) -> bool:
        return session.outcome is None and self._seconds_until_overdue(session) > 0

    def _seconds_to_next_check(self, session: PeerSession) -> float:
        left = self._seconds_until_overdue(session)
        if left <= 0:
            return self._ping_seconds / RECHECKS_PER_PING
        return min(left + MIN_PING_INTERVAL_SECONDS, self._ping_seconds)

    def _rest_vouched_sessions(self, is_witness: bool) -> None:
        self._lists = {one: nodes for one, nodes in self._lists.items() if one.outcome is None}
        lists = {
            one: nodes for one, nodes in self._lists.items() if not is_witness and self._hears(one)
        }
        if self._applied == (self._registry.version, is_witness, lists):
            return
        self._applied = self._registry.version, is_witness, lists
        vouched = frozenset.intersection(*lists.values()) if lists else frozenset()
        witnesses = {one.node_id for one in self._lists}
        others = {one for one in self._registry if not is_witness and one.node_id not in witnesses}
        resting = {one for one in others if one.node_id in vouched}
        # Together they get the pings of one session, which keep their round trips measured.
        intervals = dict.fromkeys(resting, float(len(resting)))
        if len(doubted := others - resting) > MAX_PINGED_PEERS:
            intervals |= dict.fromkeys(doubted, len(doubted) / MAX_PINGED_PEERS)
        for session in self._registry.all():
            session.rest(self._ping_seconds * intervals.get(session, 0.0))

    def _send_changed_list(self, nursery: trio.Nursery, is_witness: bool) -> None:
        sessions = list(self._registry)
        heard = frozenset([one.node_id for one in sessions if self._hears(one)][:MAX_MEMBERS])
        if not is_witness:
            self._heard = None
        elif heard != self._heard:
            self._heard = heard
        self._sent = {one: sent for one in sessions if (sent := self._sent.get(one)) is not None}
        for session in sessions:
            if self._sent.get(session) is not self._heard and session not in self._sending:
                self._sending.add(session)
                nursery.start_soon(self._send_list, session)

    async def _send_list(self, session: PeerSession) -> None:
        """Send the list until the peer has the latest; one at a time, so that none overtakes."""
        try:
            while self._sent.get(session) is not (heard := self._heard):
                self._sent[session] = _UNCONFIRMED
                body = encode_payload({"nodes": None if heard is None else sorted(heard)})
                try:
                    await session.request(HEARD, body, within=REQUEST_TIMEOUT_SECONDS)
                except RequestFailedError:
                    pass  # An earlier release pings all its peers itself.
                except NetworkError as exc:
                    logger.debug("cannot tell node %s who is heard: %s", session.node_id, exc)
                    return
                self._sent[session] = heard
                await trio.sleep(len(self._registry) / LISTS_PER_SECOND)
        finally:
            self._sending.discard(session)
