"""Cluster membership by gossip: each node sends its peers itself and the nodes that it knows.

One session is enough to learn of all nodes; the rest are dialled on demand. Gossip about a third
node is only a hint where to dial, and that node must still present its certificate. A node stays a
member until it is removed, and rejoins if it reconnects.
"""

from __future__ import annotations

import logging
import random
import socket
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.errors import NetworkError
from novacron.network.errors import NodeIdInUseError
from novacron.network.probes import has_session, is_alive
from novacron.network.registry import SessionRegistry
from novacron.network.session import PeerSession
from novacron.pacing import clock
from novacron.parsing.address import host_of, is_address, join_address
from novacron.protocol.codes import ErrorCode, ViolationError
from novacron.protocol.frames import decode_payload, encode_payload
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

logger = logging.getLogger("novacron.network")

MEMBERS: Final = "peers.members"
"""Exchanges member lists (push/pull): a map with ``members``, the sender first."""
HEARD: Final = "peers.heard"
"""A witness's list (:mod:`.liveness`): a map with ``nodes``, or nil there if it has resigned."""

GOSSIP_DELAY_SECONDS: Final = 0.2
"""Batches changes, of which a starting cluster has many at once."""
PUSH_PULL_INTERVAL_SECONDS: Final = 60.0
MAX_CONCURRENT_EXCHANGES: Final = 8
"""Each exchange may hold the full member list."""
PUSH_PULL_PEERS: Final = 3
"""Random peers that get the full list at each interval."""
EXPIRED_SECONDS: Final = 7 * 86400 + 1
"""The age reported for a removed node, so that releases without tombstones expire it."""
ID_CONFLICT_TTL_SECONDS: Final = 2.5 * PUSH_PULL_INTERVAL_SECONDS
MAX_MEMBERS: Final = 1024
MAX_SMALL_CLUSTER: Final = 6
"""Up to this many nodes, telling or asking all of them costs less than finding out whom."""
MAX_TEXT_CHARS: Final = 300
MAX_INCARNATION: Final = (1 << 53) - 1
REQUEST_TIMEOUT_SECONDS: Final = 15.0


class Member(Record):
    node_id: str
    name: str
    """Its ``system.name``; empty for an older release."""
    address: str
    """``host:port``; empty if unknown."""
    since: int
    """Its incarnation: the Unix time of its start, by its own clock. The later one wins."""
    second_address: str = ""
    """Its IP address on the second network, without a port; empty if it has none."""


class Members:
    """The other nodes of the cluster, as known by gossip.

    *relays* returns the peers that tell all nodes of joins and restarts, so that this one need not.
    """

    def __init__(
        self, own: Member, registry: SessionRegistry, relays: Callable[[], Collection[str]] = tuple
    ) -> None:
        self.own = own
        self._relays = relays
        self._registry = registry
        self._in_use: dict[str, tuple[str, float]] = {}
        self._known: dict[str, Member] = {}
        self._seen_at: dict[str, float] = {}
        self._removed: dict[str, Member] = {}
        """Tombstones: gossip about the same or an earlier incarnation is ignored."""
        self.removed_by_operator: set[str] = set()
        """Nodes that an operator removed; other removed nodes may still be running VMs."""
        self._removals_to_probe: dict[str, tuple[Member, bool]] = {}
        """Removed nodes that still have a session, which may be dead."""
        self._replaced: set[str] = set()
        self.revoked: set[str] = set()
        self.version = 0
        """Increases with every change to the member list."""
        self._unrelayed_version = 0
        """Of the last change that every peer gets from this node itself."""
        self._changed: dict[str, int] = {}
        self._sent_version: dict[PeerSession, int] = {}
        """Peers get only later changes, or 1,000 nodes would send a million rows per change."""
        self._in_flight: set[PeerSession] = set()
        self._sessions_version = -1
        """Of the registry, when its peers were last added."""
        self._limiter = trio.CapacityLimiter(MAX_CONCURRENT_EXCHANGES)

    async def run(self) -> None:
        """Exchange with each new peer, with all or the relays after a change, and with a few at times."""
        disputed: frozenset[str] = frozenset()
        async with trio.open_nursery() as nursery:
            while True:
                self._add_connected_nodes()
                self._remove_replaced()
                while self._removals_to_probe:
                    nursery.start_soon(
                        self._remove_if_ping_fails, *self._removals_to_probe.popitem()[1]
                    )
                now_disputed = frozenset(self._registry.duplicate_ids)
                for node_id in disputed ^ now_disputed:
                    self._mark_member_changed(node_id)
                disputed = now_disputed
                version, present = self.version, set(self._registry)
                self._sent_version = {
                    peer: sent for peer, sent in self._sent_version.items() if peer in present
                }
                relays = self._relays()
                for session in present - self._in_flight:
                    is_relayed = relays and session.node_id not in relays
                    due = self._unrelayed_version if is_relayed else version
                    if self._sent_version.get(session, -1) < due:
                        nursery.start_soon(self._exchange_member_lists, session)
                # Sleep after the exchange, so that a new peer is updated at once.
                await trio.sleep(GOSSIP_DELAY_SECONDS)
                with trio.move_on_after(PUSH_PULL_INTERVAL_SECONDS) as waiting:
                    unchanged = self.version == version and present == set(self._registry)
                    if unchanged and not self._removals_to_probe:
                        await self._registry.wait_changed()
                if waiting.cancelled_caught:
                    for session in random.sample(
                        sorted(present, key=lambda one: one.node_id),
                        min(PUSH_PULL_PEERS, len(present)),
                    ):
                        self._sent_version.pop(session, None)
                    # Repeated, or the peers would let the conflict expire.
                    for node_id in disputed:
                        self._mark_member_changed(node_id)

    async def handle_gossip(self, session: PeerSession, body: bytes) -> bytes:
        """Handle ``peers.members``: merge the peer's list and return local changes."""
        self._merge_peer_member_list(session, body)
        return self._encode_changes_for(session)

    def ids_by_name(self, name: str) -> list[str]:
        """Return the ids of the nodes named *name*, possibly including this one."""
        lowered = name.lower()
        everyone = (self.own, *self.all())
        return [each.node_id for each in everyone if each.name.lower() == lowered]

    def check_id_unique(self, node_id: str) -> None:
        """Raise NodeIdInUseError if a peer recently saw two nodes with this id."""
        places, until = self._in_use.get(node_id, ("", 0.0))
        if places and trio.current_time() < until:
            raise NodeIdInUseError(node_id, places)

    def name_of(self, node_id: str) -> str:
        """Return the name of any known node, even a removed one, or else its short id."""
        if node_id == self.own.node_id:
            return self.own.name
        member = self._known.get(node_id) or self._removed.get(node_id)
        return member.name if member is not None and member.name else node_id[:8]

    def address_of(self, node_id: str) -> str:
        member = self._known.get(node_id)
        return member.address if member is not None else ""

    def second_address_of(self, node_id: str) -> str:
        member = self._known.get(node_id)
        return member.second_address if member is not None else ""

    def set_own_second_address(self, host: str) -> None:
        """Change this node's second address, and have every peer told at first hand."""
        if host != self.own.second_address:
            self.own = self.own._replace(second_address=host)
            self._unrelayed_version = self.version = self.version + 1
            self._registry.wake()

    def describe(self) -> list[responses.MemberView]:
        """List all known nodes of the cluster, this one first."""
        rows = [_node_listing_row(self.own, "this node", 0.0)]
        for member in sorted(self.all(), key=lambda each: (each.name, each.node_id)):
            node_id = member.node_id
            state: responses.MemberState
            state = "connected" if self._registry.find(node_id) is not None else "no session"
            if node_id in self._registry.duplicate_ids:
                state = "id in use twice"
            rows.append(_node_listing_row(member, state, self.seen_seconds(node_id)))
        return rows

    def all(self) -> list[Member]:
        """Return all other known nodes of the cluster, including those that are down."""
        self._add_connected_nodes()
        return list(self._known.values())

    @property
    def removed(self) -> Mapping[str, Member]:
        """The nodes that were removed and have not come back, by id."""
        return self._removed

    async def wait_changed(self, version: int) -> None:
        """Wait until the member list's version differs from *version*."""
        while self.version == version:
            await self._registry.wait_changed()

    def bump_incarnation(self, since: int) -> None:
        """Raise this node's incarnation above *since*, to override entries stored elsewhere."""
        if self.own.since <= since:
            self.own = self.own._replace(since=min(since + 1, MAX_INCARNATION))
            self._unrelayed_version = self.version = self.version + 1
            self._registry.wake()

    def merge_record(self, member: Member, *, removed: bool, by_operator: bool) -> None:
        """Merge a member from the cluster state; a removal applies unless the node is alive."""
        if removed:
            self._mark_removed(member, by_operator)
        else:
            self._merge(member)

    def count(self) -> int:
        """Return the number of other known nodes."""
        self._add_connected_nodes()
        return len(self._known)

    def current_version(self) -> int:
        """Return :attr:`version`, counting the peers that have only just connected."""
        self._add_connected_nodes()
        return self.version

    def note_session_end(self, node_id: str) -> None:
        if node_id in self._known:
            self._seen_at[node_id] = trio.current_time()

    def _add_connected_nodes(self) -> None:
        if self._sessions_version == self._registry.version:
            return
        self._sessions_version = self._registry.version
        for session in self._registry.all_peers():
            if session.outcome is None:
                self._merge(_member_from_session(session))

    def remove(self, node_id: str) -> bool:
        """Remove a node for an operator; return False if it is still connected."""
        if has_session(self._registry, node_id):
            return False
        if member := self._known.get(node_id) or self._removed.get(node_id):
            self._mark_removed(member, by_operator=True)
        return True

    async def push(self) -> None:
        """Send the changes to all peers now, and wait for their responses."""
        async with trio.open_nursery() as nursery:
            for session in self._registry:
                nursery.start_soon(self._exchange_member_lists, session)

    def _remove_replaced(self) -> None:
        """Remove the old identities of reinstalled hosts; a shared name alone is not enough."""
        connected = {
            member.name.lower(): member
            # The latest incarnation comes last, and so wins over a lingering session.
            for member in (*sorted(self._known.values(), key=lambda one: one.since), self.own)
            if member.name and (member is self.own or has_session(self._registry, member.node_id))
        }
        for old in list(self._known.values()):
            new = connected.get(old.name.lower())
            # Once only: two live nodes with one configuration would remove each other for ever.
            if new is None or new is old or old.node_id in self._replaced:
                continue
            if old.node_id in self.revoked or (old.address and old.address == new.address):
                self._replaced.add(old.node_id)
                logger.warning(
                    "%s has a new node id %s; removing its old id %s from the cluster",
                    new.name,
                    new.node_id,
                    old.node_id,
                )
                self._mark_removed(old, by_operator=False)

    async def _remove_if_ping_fails(self, member: Member, by_operator: bool) -> None:
        if not await is_alive(self._registry, member.node_id):
            self._mark_removed(member, by_operator)

    def _mark_removed(self, member: Member, by_operator: bool) -> None:
        """Replace *member* with a tombstone, unless it is alive or has restarted since."""
        node_id = member.node_id
        known, removed = self._known.get(node_id), self._removed.get(node_id)
        if known is not None and known.since > member.since:
            return
        was_by_operator = node_id in self.removed_by_operator
        if removed is not None and (removed.since, was_by_operator) >= (member.since, by_operator):
            return
        if has_session(self._registry, node_id):
            self._removals_to_probe[node_id] = member, by_operator
            self._registry.wake()
            return
        self._removed[node_id] = member
        self.removed_by_operator.discard(node_id)
        if by_operator:
            self.removed_by_operator.add(node_id)
        self._known.pop(node_id, None)
        self._seen_at.pop(node_id, None)
        self._in_use.pop(node_id, None)
        if len(self._removed) > MAX_MEMBERS:
            oldest = next(iter(self._removed))
            del self._removed[oldest], self._changed[oldest]
            self.removed_by_operator.discard(oldest)
        self._mark_member_changed(node_id)

    def seen_seconds(self, node_id: str) -> float:
        """Return the seconds since any node last had a session with *node_id*."""
        if self._registry.sessions_with(node_id):
            return 0.0
        return trio.current_time() - self._seen_at[node_id]

    async def _exchange_member_lists(self, session: PeerSession) -> None:
        self._in_flight.add(session)
        try:
            async with self._limiter:
                changes = self._encode_changes_for(session)
                self._merge_peer_member_list(
                    session, await session.request(MEMBERS, changes, within=REQUEST_TIMEOUT_SECONDS)
                )
        except NetworkError as exc:
            # The peer is stopping or runs an older release; its session still makes it a member.
            logger.debug("cannot get the member list from node %s: %s", session.node_id, exc)
        except trio.Cancelled:
            self._sent_version.pop(session, None)
            raise
        finally:
            self._in_flight.discard(session)

    def _encode_changes_for(self, session: PeerSession) -> bytes:
        """Encode this node's entry and the members that changed since the peer's last update."""
        known = self._sent_version.get(session, -1)
        self._sent_version[session] = self.version
        changed = [
            node_id
            for node_id, version in self._changed.items()
            if version > known and node_id != session.node_id
        ]
        rows = [{**_fields_of(self.own), "seen_seconds": 0}, *map(self._encode_member_row, changed)]
        return encode_payload({"members": rows[:MAX_MEMBERS]})

    def rows(self) -> list[dict[str, Any]]:
        """Serialise all other members and tombstones, for :meth:`merge_row`."""
        return [self._encode_member_row(node_id) for node_id in self._changed]

    def _encode_member_row(self, node_id: str) -> dict[str, Any]:
        if (tombstone := self._removed.get(node_id)) is not None:
            marks = {"removed": True, "by_operator": node_id in self.removed_by_operator}
            return {**_fields_of(tombstone), "seen_seconds": EXPIRED_SECONDS, **marks}
        seen = min(int(self.seen_seconds(node_id)), MAX_INCARNATION)
        row = {**_fields_of(self._known[node_id]), "seen_seconds": seen}
        if node_id in self._registry.duplicate_ids:
            row["in_use"] = self._registry.format_addresses(node_id)
        return row

    def _merge_peer_member_list(self, session: PeerSession, body: bytes) -> None:
        now = trio.current_time()
        for row in _decode_rows(body):
            first_hand = row["node_id"] == session.node_id
            if first_hand:
                row["address"] = _add_host_to_bare_port(row, session)
            self.merge_row(row, first_hand=first_hand)
            places = row.get("in_use")
            if isinstance(places, str) and places and row["node_id"] in self._known:
                self._in_use[row["node_id"]] = (
                    places[:MAX_TEXT_CHARS],
                    now + ID_CONFLICT_TTL_SECONDS,
                )

    def merge_row(self, row: Mapping[str, Any], *, first_hand: bool = False) -> None:
        """Merge a validated member row; *first_hand* means that it came from that member."""
        address = "" if row["address"].startswith(":") else row["address"]
        second = row.get("second_address", "")
        member = Member(row["node_id"], row["name"], address, row["since"], second)
        if member.node_id == self.own.node_id:
            return
        if row.get("removed") is True:
            self._mark_removed(member, row.get("by_operator") is True)
            return
        self._merge(member, first_hand=first_hand)
        if member.node_id in self._known:
            seen_at = trio.current_time() - row["seen_seconds"]
            self._seen_at[member.node_id] = max(seen_at, self._seen_at[member.node_id])

    def _merge(self, member: Member, *, first_hand: bool = False) -> None:
        """Merge a member entry: a later incarnation or a first-hand report replaces the old one.

        Gossip about the same incarnation only fills in empty fields; otherwise two nodes that reach
        a third at different addresses would correct each other forever.
        """
        known = self._known.get(member.node_id)
        second = member.second_address if first_hand else self._second_by_hearsay(member)
        if (tombstone := self._removed.get(member.node_id)) is not None:
            if member.since <= tombstone.since and not has_session(self._registry, member.node_id):
                return
            if len(self._known) >= MAX_MEMBERS:
                return
            del self._removed[member.node_id]
            self.removed_by_operator.discard(member.node_id)
        if known is None:
            if len(self._known) >= MAX_MEMBERS:
                return
            # It was alive at its start; the caller may know of a later time.
            self._seen_at[member.node_id] = trio.current_time() - max(
                0, clock.wall() - member.since
            )
        elif first_hand:
            member = member._replace(
                address=member.address or known.address, since=max(member.since, known.since)
            )
        elif member.since <= known.since:
            member = known._replace(
                name=known.name or member.name, address=known.address or member.address
            )
        elif not member.address:
            member = member._replace(address=known.address)
        member = member._replace(second_address=second)
        if member != known:
            self._known[member.node_id] = member
            self._mark_member_changed(member.node_id, may_relay=True)

    def _second_by_hearsay(self, member: Member) -> str:
        """Return the second address to keep after a third party's report of *member*.

        Earlier releases and the cluster state omit it, so only the node itself can remove it. A
        connected node tells every change itself.
        """
        known = self._known.get(member.node_id)
        if known is None:
            return member.second_address
        if not member.second_address or has_session(self._registry, member.node_id):
            return known.second_address
        if member.since > known.since:
            return member.second_address
        return known.second_address or (
            member.second_address if member.since == known.since else ""
        )

    def _mark_member_changed(self, node_id: str, *, may_relay: bool = False) -> None:
        """Bump the member list version for a changed node, so that peers learn of it."""
        if node_id in self._known or node_id in self._removed:
            self.version += 1
            self._changed[node_id] = self.version
            if not may_relay:
                self._unrelayed_version = self.version
            self._registry.wake()


def own_member(node_id: str, name: str, advertised: str, port: int) -> Member:
    """Build this node's member entry; on a wildcard address it has only the port."""
    return Member(node_id, name[:MAX_TEXT_CHARS], advertised or f":{port}", int(clock.wall()))


def _member_from_session(session: PeerSession) -> Member:
    advertised = session.peer.address if session.peer is not None else ""
    return Member(session.node_id, "", advertised, 0)


def _fields_of(member: Member) -> dict[str, Any]:
    fields = member._asdict()
    if not member.second_address:
        del fields["second_address"]
    return fields


def _node_listing_row(
    member: Member, state: responses.MemberState, seen_seconds: float
) -> responses.MemberView:
    return {
        "node_id": member.node_id,
        "name": member.name,
        "address": member.address,
        "state": state,
        "seen_seconds": round(seen_seconds, 1),
    }


def _add_host_to_bare_port(row: Mapping[str, Any], session: PeerSession) -> str:
    address: str = row["address"]
    if not address.startswith(":"):
        return address
    host = host_of(session.stream.peer_address)
    if host.removeprefix("::ffff:") == row.get("second_address"):
        return ""
    whole = join_address(host, None) + address
    return whole if is_address(whole) else ""


def _decode_rows(body: bytes) -> list[dict[str, Any]]:
    """Decode and validate a peer's member list. Raises ViolationError."""
    fields = decode_payload(body)
    rows = fields.get("members") if isinstance(fields, dict) else None
    if (
        not isinstance(rows, list)
        or len(rows) > MAX_MEMBERS
        or not all(map(is_valid_member_row, rows))
    ):
        raise ViolationError(ErrorCode.MESSAGE, "the peer sent an invalid member list")
    return rows


def is_valid_member_row(row: object) -> bool:
    return (
        isinstance(row, dict)
        and all(
            isinstance(row.get(key), str) and len(row[key]) <= MAX_TEXT_CHARS
            for key in ("node_id", "name", "address")
        )
        and all(
            type(row.get(key)) is int and 0 <= row[key] <= MAX_INCARNATION
            for key in ("since", "seen_seconds")
        )
        and _is_ip_address_or_empty(row.get("second_address", ""))
    )


def _is_ip_address_or_empty(host: Any) -> bool:
    try:
        return host == "" or bool(
            socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
        )
    except (OSError, TypeError, ValueError):
        return False
