"""What a holder of the CA key does for operators and joining hosts: join tokens, joins, revocations."""

from __future__ import annotations

import ipaddress
from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster import authority_holders as holders
from novacron.network import Network
from novacron.record import Record
from novacron.security import Security
from novacron.security.errors import JoinConflictError, JoinTokenSharedError, NotAuthorityError
from novacron.security.pki.issuer import Grant, Issuer
from novacron.security.pki.names import LOOPBACK, canonical_name
from novacron.security.pki.requests import Request, check_request

if TYPE_CHECKING:
    from novacron.cluster.authority_records import RecordExchange

IS_UP_SECONDS: Final = 3.0


class NewJoinToken(Record):
    id: str
    token: str
    """All of it, with the hash of the authority."""
    authority: str
    expires: float
    any_voter: bool
    """Whether the other voters accept it by now."""


class Admission:
    """
    Args:
      issuers: The peers that last said that they hold the CA key.
      records: None on a node that has never had a peer.
    """

    def __init__(
        self,
        security: Security,
        network: Network,
        issuers: set[str],
        records: RecordExchange | None,
    ) -> None:
        self._security = security
        self._network = network
        self._issuers = issuers
        self._records = records

    async def _issuer(self) -> Issuer:
        """With what the other voters have recorded. Raises NotAuthorityError."""
        if not self._security.certificates.holds_authority_key:
            names = sorted(holders.name_of(self._network, node) for node in self._issuers)
            raise NotAuthorityError(
                "this node admits and revokes no nodes",
                why="it does not hold the CA key",
                remedy=f"ask {' or '.join(names)}"
                if names
                else "ask a node that `novacron cluster status` lists with the CA key",
            )
        if self._records is not None:
            await self._records.merge()
        return await trio.to_thread.run_sync(self._security.issuer)

    async def _publish(self) -> None:
        if self._records is not None:
            await self._records.try_publish()

    async def create_token(self, node_name: str, ttl: float | None) -> NewJoinToken:
        """Raises JoinConflictError: a node called *node_name* is up."""
        issuer = await self._issuer()
        for node_id in self._named(node_name):
            if await self._is_up(node_id):
                raise _name_in_use(node_name, node_id)
        tokens = issuer.tokens
        id, secret = await trio.to_thread.run_sync(tokens.create_blocking, "", ttl, None, node_name)
        await self._publish()
        if self._records is not None:
            await self._records.merge()  # notes that it is published
        token, authority = tokens.find(id), self._security.certificates.authority_hashes()[0]
        assert token is not None
        any_voter = token.published == "active"
        return NewJoinToken(id, f"{secret}_{authority}", authority, token.expires, any_voter)

    async def revoke(self, target: str, reason: str) -> list[str]:
        """As :meth:`Issuer.revoke`; *target* may also be a node's name."""
        issuer = await self._issuer()
        named = self._named(target)
        if len(named) > 1:
            raise JoinConflictError(
                f"several nodes are called {target}",
                why=", ".join(sorted(named)),
                remedy="give the id of the one to revoke",
            )
        serials = await trio.to_thread.run_sync(
            issuer.revoke, named[0] if named else target, reason
        )
        await self._publish()
        return serials

    async def join(self, token_id: str, request: bytes) -> tuple[Grant, list[str]]:
        """As :meth:`Issuer.join`; also returns sentences for the operator of the joining host."""
        issuer = await self._issuer()
        asked = await trio.to_thread.run_sync(check_request, request)
        token = issuer.tokens.find(token_id)
        if token is not None:
            issuer.tokens.claimed(token, asked.node_id, asked.key_hash)
        others = await trio.to_thread.run_sync(_names_of_others, issuer, asked.node_id)
        node_name = token.node_name if token is not None else ""
        superseded = await self._superseded(node_name, asked, others) if node_name else []
        try:
            grant = await trio.to_thread.run_sync(issuer.join, token_id, request, superseded)
        except JoinTokenSharedError:
            if self._records is None:
                raise
            await self._records.claim_token(token_id, asked.node_id, asked.key_hash)
            grant = await trio.to_thread.run_sync(issuer.join, token_id, request, superseded)
        await self._publish()
        notes = []
        for node_id in superseded:
            await self._security.record(
                "certificate.revoke", f"node:{node_id}", reason="superseded"
            )
            notes.append(
                f"This host replaces the earlier {node_name} ({node_id}), whose certificates are "
                "revoked now."
            )
        return grant, notes + await self._advice(grant, others)

    async def _superseded(
        self, node_name: str, asked: Request, others: dict[str, set[str]]
    ) -> list[str]:
        """The earlier nodes called *node_name*, which a reinstalled host replaces.

        A revocation cannot be undone. So it takes an administrator's token for that name, a host with
        the old node's address, and an old node that nobody reaches.
        """
        name = canonical_name(node_name)
        called = self._named(node_name)
        # A removed node is no member, and its certificate may have the host's name, not the node's.
        called += [
            node
            for node, names in others.items()
            if not _addresses(names).isdisjoint(asked.names)
            and self._network.members.name_of(node).lower() == node_name.lower()
        ]
        earlier = [node for node, names in others.items() if name in names or node in called]
        for node_id in earlier:
            if await self._is_up(node_id):
                raise _name_in_use(node_name, node_id)
            addresses = _addresses(others[node_id])
            if addresses and addresses.isdisjoint(asked.names):
                raise JoinConflictError(
                    f"there is a node {node_name} already",
                    why=f"node {node_id} has that name and another address, "
                    f"{', '.join(sorted(addresses))}; it does not answer, but may come back",
                    remedy=f"if it is gone for good, run `novacron node remove {node_id}` and "
                    f"`novacron certificate revoke {node_id}` on a voter, then repeat this command",
                )
        return earlier

    async def _advice(self, grant: Grant, others: dict[str, set[str]]) -> list[str]:
        """What to do about names that were left out because a dead node has them."""
        notes = []
        owners = [node for node, names in others.items() if names.intersection(grant.left_out)]
        for node_id in owners[:2]:
            if not await self._is_up(node_id):
                names = ", ".join(sorted(others[node_id].intersection(grant.left_out)))
                notes.append(
                    f"Node {node_id} has {names} and does not answer. If this host replaces it, run "
                    f"`novacron certificate revoke {node_id}` on a voter, then start this node and "
                    "run `novacron certificate renew` here. Without its "
                    "address in the certificate, this node cannot vote."
                )
        return notes

    def _named(self, name: str) -> list[str]:
        """Ids of the members called *name*."""
        rows = self._network.nodes()
        return [row["node_id"] for row in rows if name and row["name"].lower() == name.lower()]

    async def _is_up(self, node_id: str) -> bool:
        """Whether it answers this node or any of its peers."""
        if node_id == self._security.certificates.material.node_id:
            return True
        await holders.reach(self._network, [node_id], IS_UP_SECONDS)
        return bool(await self._network.witnesses(node_id))


def _names_of_others(issuer: Issuer, applicant: str) -> dict[str, set[str]]:
    """The host names and addresses in valid certificates, by node id. Blocks."""
    names: dict[str, set[str]] = defaultdict(set)
    for entry in (*issuer.ledger.read(), issuer.own_entry()):
        if entry.node_id != applicant and entry.live(issuer.now()):
            names[entry.node_id].update(name for name in entry.names if name not in LOOPBACK)
    return dict(names)


def _addresses(names: Iterable[str]) -> set[str]:
    found = set()
    for name in names:
        try:
            ipaddress.ip_address(name)
        except ValueError:
            continue
        found.add(name)
    return found


def _name_in_use(node_name: str, node_id: str) -> JoinConflictError:
    return JoinConflictError(
        f"there is a node {node_name} already",
        why=f"node {node_id} has that name and is up",
        remedy="choose another name; if that host has just been switched off, try again in a minute",
    )
