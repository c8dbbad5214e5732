"""The ``members`` collection: each node's name and address, and which nodes were removed.

The network layer (:mod:`novacron.network.members`) learns the same by gossip, even without a
quorum. Each feeds the other and both prefer a node's later incarnation (start time), so they
converge in any order. To list nodes, use the network layer: it also knows unpublished ones.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from pydantic import Field

from novacron.cluster.collections.collection import (
    BOOKKEEPING,
    TRANSIENT,
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.network.members import MAX_INCARNATION, MAX_TEXT_CHARS, Member

if TYPE_CHECKING:
    from novacron.cluster.collections.service import Collections
    from novacron.network import Network

logger = logging.getLogger("novacron.state")


class MemberRecord(SharedRecord):
    """Stored under the node's id. See :class:`novacron.network.members.Member`."""

    name: str = Field(max_length=MAX_TEXT_CHARS)
    address: str = Field(max_length=MAX_TEXT_CHARS)
    since: int = Field(ge=0, le=MAX_INCARNATION)
    removed: bool = False
    by_operator: bool = False


def _restore_member(restore: Restore, key: str, member: MemberRecord) -> Decision:
    return Decision(member, None if member.removed else Note(f"node {member.name}"))


MEMBERS: Final = Collection("members", MemberRecord, Saved(_restore_member))


class CertificateRecord(SharedRecord):
    serial: str
    node_id: str
    key: str
    names: tuple[str, ...]
    issued: float
    not_after: float
    certificate: str
    token: str | None
    revoked: float | None
    reason: str
    authority: str
    node_name: str
    holder: bool
    node_revoked: bool


CERTIFICATES: Final = Collection("certificates", CertificateRecord, BOOKKEEPING, voters_only=True)


class ConfirmedRemoval(SharedRecord):
    """A node removal that an operator confirmed on a voter.

    Any node can claim a removal in :data:`MEMBERS`. If that freed the vote at once, a spare node
    could displace a voter that is merely restarting.
    """

    since: int
    """The incarnation that was removed; later ones are unaffected."""


CONFIRMED_REMOVALS: Final = Collection("removals", ConfirmedRemoval, TRANSIENT, voters_only=True)


def to_member_record(
    member: Member, *, removed: bool = False, by_operator: bool = False
) -> MemberRecord:
    """Convert a network member to the record that lists the node in the cluster state."""
    # A node on a wildcard address knows only its port; a voter fills in the host that it sees.
    address = "" if member.address.startswith(":") else member.address
    return MemberRecord(
        name=member.name,
        address=address,
        since=member.since,
        removed=removed,
        by_operator=by_operator,
    )


def merge_member_records(local: MemberRecord, stored: MemberRecord | None) -> MemberRecord:
    """Merge two member records: the later incarnation wins, and on a tie a removal wins."""
    if stored is None:
        return local
    if local.since != stored.since:
        return (
            stored.model_copy(update=local.model_dump()) if local.since > stored.since else stored
        )
    return stored.model_copy(
        update={
            "name": stored.name or local.name,
            "address": stored.address or local.address,
            "removed": stored.removed or local.removed,
            "by_operator": stored.by_operator or local.by_operator,
        }
    )


class MemberSync:
    """Keeps the ``members`` collection and the gossiped member list in sync."""

    def __init__(self, network: Network, collections: Collections) -> None:
        self._network = network
        self._collections = collections
        self._has_superseded = False

    async def run(self) -> None:
        """Keep the member records in the cluster state and the gossiped member list in sync."""
        self._collections.subscribe(MEMBERS, self._merge_record_into_members)
        self._collections.subscribe_reload(self._publish_member_records)
        for node_id in list(self._collections.view(MEMBERS)):
            self._merge_record_into_members(node_id)
        while True:
            version = self._network.members.version
            if self._collections.synchronized.is_set():
                self._publish_member_records()
            await self._network.members.wait_changed(version)

    def confirm_removal(self, node_id: str) -> None:
        """Publish an operator's removal of a node. Does nothing on a non-voter."""
        member = self._network.members.removed.get(node_id)
        if member is not None and self._collections.is_voter():
            record = ConfirmedRemoval(since=member.since)
            self._collections.publish(CONFIRMED_REMOVALS, node_id, lambda _: record)

    def is_removal_confirmed(self, node_id: str) -> bool:
        member = self._network.members.removed.get(node_id)
        record = self._collections.view(CONFIRMED_REMOVALS).get(node_id)
        return member is not None and record is not None and record.since >= member.since

    def _merge_record_into_members(self, node_id: str) -> None:
        """Apply a node's record in the cluster state to the local member list."""
        members = self._network.members
        record = self._collections.view(MEMBERS).get(node_id)
        if record is None or len(node_id) > MAX_TEXT_CHARS:
            return
        if node_id != members.own.node_id:
            member = Member(node_id, record.name, record.address, record.since)
            members.merge_record(member, removed=record.removed, by_operator=record.by_operator)
        elif record.removed and record.since >= members.own.since:
            logger.warning("this node was removed from the cluster while running; rejoining")
            members.bump_incarnation(record.since)
        elif record.since > members.own.since and not self._has_superseded:
            # The clock was set back. Only once: two nodes with one id would outbid forever.
            self._has_superseded = True
            members.bump_incarnation(record.since)

    def _publish_member_records(self) -> None:
        members = self._network.members
        others = members.all()
        if not others and not members.removed:
            return
        known = {members.own.node_id: to_member_record(members.own)}
        for node_id, member in members.removed.items():
            by_operator = node_id in members.removed_by_operator
            known[node_id] = to_member_record(member, removed=True, by_operator=by_operator)
        if self._collections.is_voter():
            # Covers nodes that are down or run a release without this collection.
            known |= {member.node_id: to_member_record(member) for member in others if member.since}
        records = self._collections.view(MEMBERS)
        for node_id, local in known.items():
            if merge_member_records(local, records.get(node_id)) != records.get(node_id):
                self._collections.publish(MEMBERS, node_id, partial(merge_member_records, local))
