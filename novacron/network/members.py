"""Cluster membership by gossip: each node tells its peers about itself and the nodes that it knows.

So a node needs a session with one other to know them all, and dials the rest when it has to send.
A peer's word about a third node is only a hint where to dial; the node there must show its certificate.
"""

from __future__ import annotations

import logging
import random
import time
from typing import Any, Final

import trio

from novacron.address import host_of, is_address, join_address
from novacron.errors import NetworkError
from novacron.network.errors import NodeIdInUseError
from novacron.network.registry import SessionRegistry
from novacron.network.session import PeerSession
from novacron.protocol.codes import ErrorCode, ViolationError
from novacron.protocol.frames import decode_payload, encode_payload
from novacron.record import Record

logger = logging.getLogger("novacron.network")

MEMBERS: Final = "peers.members"
"""The request that exchanges the lists of two nodes: a map with ``members``, the sender first."""

GATHER: Final = 0.2
"""Seconds for which news is gathered: a cluster that starts has much of it at once."""
TELL_EVERY: Final = 60.0
"""Seconds between two exchanges where nothing has changed."""
AT_ONCE: Final = 8
"""Exchanges under way; each holds a list of everybody."""
REMINDED: Final = 8
"""Peers that are told everything again then: in a large cluster each hears it from somebody."""
FORGET_AFTER: Final = 7 * 86400.0
"""Seconds after which a node that nobody has a session with is no member any more."""
IN_USE_FOR: Final = 2.5 * TELL_EVERY
"""Seconds for which it is believed that an id is in use twice, unless it is said again."""
MOST_MEMBERS: Final = 1024
MAX_TEXT: Final = 300
ANSWER_WITHIN: Final = 15.0


class Member(Record):
    node_id: str
    name: str
    """Its ``system.name``; empty for a node of an earlier version."""
    address: str
    """``host:port``; empty where it is not known."""
    since: int
    """When it was started, in seconds since the epoch by its own clock: the later start wins."""


class Members:
    """The nodes that this one knows, itself not among them."""

    def __init__(self, own: Member, registry: SessionRegistry) -> None:
        self.own = own
        self._registry = registry
        self._in_use: dict[str, tuple[str, float]] = {}
        self._known: dict[str, Member] = {}
        self._seen_at: dict[str, float] = {}
        self._removed: dict[str, Member] = {}
        """Tombstones of removed nodes: gossip about the same or an earlier start is ignored."""
        self._version = 0
        """Grows with each change of what is known."""
        self._changed: dict[str, int] = {}
        """The version that a member last changed with."""
        self._told: dict[PeerSession, int] = {}
        """The version that a peer knows all of: it is told only what came since, or a thousand nodes
        would send each other a million rows at each change."""
        self._asked: set[PeerSession] = set()
        self._turns = trio.CapacityLimiter(AT_ONCE)

    async def run(self) -> None:
        """Exchange with each new peer, with all peers after a change, and with a few periodically."""
        disputed: frozenset[str] = frozenset()
        async with trio.open_nursery() as nursery:
            while True:
                self._refresh()
                now_disputed = frozenset(self._registry.disputed)
                for node_id in disputed ^ now_disputed:
                    self._change(node_id)
                disputed = now_disputed
                version, present = self._version, set(self._registry)
                self._told = {peer: told for peer, told in self._told.items() if peer in present}
                for session in present - self._asked:
                    if self._told.get(session, -1) < version:
                        nursery.start_soon(self._exchange, session)
                # After the exchange, not before: a new peer is told at once.
                await trio.sleep(GATHER)
                with trio.move_on_after(TELL_EVERY) as waiting:
                    if self._version == version and present == set(self._registry):
                        await self._registry.wait_changed()
                if waiting.cancelled_caught:
                    for session in random.sample(
                        sorted(present, key=id), min(REMINDED, len(present))
                    ):
                        self._told.pop(session, None)
                    # Repeated, or the peers would let the conflict expire.
                    for node_id in disputed:
                        self._change(node_id)

    async def hear(self, session: PeerSession, body: bytes) -> bytes:
        """Handler of :data:`MEMBERS`. Raises ViolationError."""
        self._take(session, body)
        return self._news_for(session)

    def find(self, name: str) -> list[str]:
        """Ids of the nodes that people call *name*, this one among them."""
        wanted = name.lower()
        everyone = (self.own, *self.all())
        return [each.node_id for each in everyone if each.name.lower() == wanted]

    def check(self, node_id: str) -> None:
        """Raises NodeIdInUseError: a peer has met two nodes under that id lately."""
        places, until = self._in_use.get(node_id, ("", 0.0))
        if places and trio.current_time() < until:
            raise NodeIdInUseError(node_id, places)

    def address(self, node_id: str) -> str:
        member = self._known.get(node_id)
        return member.address if member is not None else ""

    def all(self) -> list[Member]:
        self._refresh()
        return list(self._known.values())

    def _refresh(self) -> None:
        """Add the nodes that have a session, and forget nodes that nobody has seen for long."""
        now = trio.current_time()
        for session in self._registry.everyone():
            self._merge(_met(session))
            if session.node_id in self._known:
                self._seen_at[session.node_id] = now
        for node_id, seen_at in list(self._seen_at.items()):
            if now - seen_at > FORGET_AFTER:
                del self._known[node_id], self._seen_at[node_id]
                self._in_use.pop(node_id, None)
                self._changed.pop(node_id, None)

    def remove(self, node_id: str) -> None:
        """Forget that node, and have the others do so."""
        if node_id in self._known:
            self._tombstone(self._known[node_id])

    def _tombstone(self, member: Member) -> None:
        """*member* is gone for good, unless it runs or was started since."""
        node_id = member.node_id
        known, removed = self._known.get(node_id), self._removed.get(node_id)
        if self._registry.find(node_id) is not None:
            return
        if (known is not None and known.since > member.since) or (
            known is None and removed is not None and removed.since >= member.since
        ):
            return
        self._removed[node_id] = member
        self._known.pop(node_id, None)
        self._seen_at.pop(node_id, None)
        self._in_use.pop(node_id, None)
        if len(self._removed) > MOST_MEMBERS:
            oldest = next(iter(self._removed))
            del self._removed[oldest], self._changed[oldest]
        self._change(node_id)

    def seen_seconds(self, node_id: str) -> float:
        """How long ago somebody had a session with it."""
        return trio.current_time() - self._seen_at[node_id]

    async def _exchange(self, session: PeerSession) -> None:
        self._asked.add(session)
        try:
            async with self._turns:
                news = self._news_for(session)
                self._take(session, await session.request(MEMBERS, news, within=ANSWER_WITHIN))
        except NetworkError as exc:
            # The peer stops, or its release has no such request: it is known by its session.
            logger.debug("node %s sends no list of members: %s", session.node_id, exc)
        finally:
            self._asked.discard(session)

    def _news_for(self, session: PeerSession) -> bytes:
        """This node, and what has changed since *session* was told last."""
        known = self._told.get(session, -1)
        self._told[session] = self._version
        rows = [{**self.own._asdict(), "seen_seconds": 0}]
        for node_id, version in self._changed.items():
            if version <= known or node_id == session.node_id:
                continue
            if node_id in self._removed:
                gone = self._removed[node_id]._asdict()
                # Releases that do not know the mark forget it by its age.
                rows.append({**gone, "seen_seconds": int(FORGET_AFTER) + 1, "removed": True})
                continue
            here = self._registry.find(node_id) is not None
            seen = 0 if here else int(self.seen_seconds(node_id))
            row = {**self._known[node_id]._asdict(), "seen_seconds": seen}
            if node_id in self._registry.disputed:
                row["in_use"] = self._registry.places(node_id)
            rows.append(row)
        return encode_payload({"members": rows[:MOST_MEMBERS]})

    def _take(self, session: PeerSession, body: bytes) -> None:
        now = trio.current_time()
        for row in _rows(body):
            member = Member(row["node_id"], row["name"], row["address"], row["since"])
            if member.node_id == self.own.node_id:
                continue
            if row.get("removed") is True:
                self._tombstone(member)
                continue
            if member.node_id == session.node_id:
                member = member._replace(address=_reachable(member.address, session))
            elif member.address.startswith(":"):
                member = member._replace(address="")
            self._merge(member)
            if isinstance(places := row.get("in_use"), str) and places:
                self._in_use[member.node_id] = (places[:MAX_TEXT], now + IN_USE_FOR)
            if member.node_id in self._known:
                seen_at = now - row["seen_seconds"]
                self._seen_at[member.node_id] = max(
                    seen_at, self._seen_at.get(member.node_id, seen_at)
                )

    def _merge(self, member: Member) -> None:
        """A later start replaces the entry. For the same start only empty fields are filled in: two nodes that
        reach a third in different ways would otherwise correct each other for ever."""
        known = self._known.get(member.node_id)
        if (gone := self._removed.get(member.node_id)) is not None:
            if member.since <= gone.since and self._registry.find(member.node_id) is None:
                return
            del self._removed[member.node_id]
        if known is None:
            if len(self._known) >= MOST_MEMBERS:
                return
        elif member.since <= known.since:
            member = known._replace(
                name=known.name or member.name, address=known.address or member.address
            )
        elif not member.address:
            member = member._replace(address=known.address)
        if member != known:
            self._known[member.node_id] = member
            self._change(member.node_id)

    def _change(self, node_id: str) -> None:
        if node_id in self._known or node_id in self._removed:
            self._version += 1
            self._changed[node_id] = self._version
            self._registry.wake()


def own_member(node_id: str, name: str, advertised: str, port: int) -> Member:
    """This node's own entry. On a wildcard address it gives only the port: its peers see the host."""
    return Member(node_id, name[:MAX_TEXT], advertised or f":{port}", int(time.time()))


def _met(session: PeerSession) -> Member:
    said = session.peer.address if session.peer is not None else ""
    return Member(session.node_id, "", said, 0)


def _reachable(address: str, session: PeerSession) -> str:
    if not address.startswith(":"):
        return address
    whole = join_address(host_of(session.stream.peer_address), None) + address
    return whole if is_address(whole) else ""


def _rows(body: bytes) -> list[dict[str, Any]]:
    """Fields that a later version adds are left out. Raises ViolationError."""
    fields = decode_payload(body)
    rows = fields.get("members") if isinstance(fields, dict) else None
    if not isinstance(rows, list) or len(rows) > MOST_MEMBERS or not all(map(_is_member, rows)):
        raise ViolationError(ErrorCode.MESSAGE, "the peer's list of members cannot be read")
    return rows


def _is_member(row: object) -> bool:
    return (
        isinstance(row, dict)
        and all(
            isinstance(row.get(key), str) and len(row[key]) <= MAX_TEXT
            for key in ("node_id", "name", "address")
        )
        and all(
            type(row.get(key)) is int and 0 <= row[key] < 1 << 53
            for key in ("since", "seen_seconds")
        )
    )
