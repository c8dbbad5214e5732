"""Operations of a CA key holder: creating join tokens, admitting nodes, revoking certificates."""

from __future__ import annotations

import ipaddress
from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.trust import authority_holders as holders
from novacron.network import Network
from novacron.record import Record
from novacron.security import Security
from novacron.security.errors import JoinConflictError, JoinTokenSharedError, NotAuthorityError
from novacron.security.pki.issuer import CertificateGrant, CertificateIssuer
from novacron.security.pki.names import LOOPBACK, canonical_name
from novacron.security.pki.requests import Csr, check_csr

if TYPE_CHECKING:
    from novacron.cluster.trust.authority_records import CaRecordSync

PROBE_TIMEOUT_SECONDS: Final = 3.0


class NewJoinToken(Record):
    id: str
    token: str
    """The full token, including the CA fingerprint."""
    authority: str
    expires: float
    any_voter: bool
    """Whether the token is published, so that every voter accepts it."""


class NodeAdmission:
    """Admits nodes and revokes their certificates; *issuers* are peers with the CA key."""

    def __init__(
        self, security: Security, network: Network, issuers: set[str], records: CaRecordSync | None
    ) -> None:
        self._security = security
        self._network = network
        self._issuers = issuers
        self._records = records

    async def _synced_issuer(self) -> CertificateIssuer:
        """Return the issuer after merging the other voters' records, or raise NotAuthorityError."""
        if not self._security.certificates.holds_authority_key:
            names = sorted(holders.display_name(self._network, node) for node in self._issuers)
            raise NotAuthorityError(
                "this node cannot admit or revoke nodes",
                why="it does not hold the CA key",
                remedy=f"run the command on {' or '.join(names)}"
                if names
                else "use a node that `novacron cluster status` lists as holding the CA key",
            )
        if self._records is not None:
            await self._records.merge()
        return await trio.to_thread.run_sync(self._security.issuer)

    async def _publish_ca_records(self) -> None:
        if self._records is not None:
            await self._records.try_publish()

    async def create_token(self, node_name: str, ttl: float | None) -> NewJoinToken:
        """Create a join token for *node_name*; raise JoinConflictError if that node is up."""
        issuer = await self._synced_issuer()
        for node_id in self._ids_by_name(node_name):
            if await self._is_up(node_id):
                raise _node_name_in_use_error(node_name, node_id)
        tokens = issuer.tokens
        id, secret = await trio.to_thread.run_sync(tokens.create_blocking, "", ttl, None, node_name)
        await self._publish_ca_records()
        if self._records is not None:
            await self._records.merge()  # marks the token as published
        token, authority = tokens.find_by_id(id), self._security.certificates.authority_hashes()[0]
        assert token is not None
        any_voter = token.published == "active"
        return NewJoinToken(id, f"{secret}_{authority}", authority, token.expires, any_voter)

    async def revoke(self, target: str, reason: str) -> list[str]:
        """Revoke certificates like :meth:`CertificateIssuer.revoke`, also accepting a node name."""
        issuer = await self._synced_issuer()
        named = self._ids_by_name(target)
        if len(named) > 1:
            raise JoinConflictError(
                f"several nodes are named {target}",
                why=", ".join(sorted(named)),
                remedy="specify the id of the node to revoke",
            )
        serials = await trio.to_thread.run_sync(
            issuer.revoke, named[0] if named else target, reason
        )
        await self._publish_ca_records()
        return serials

    async def join(self, token_id: str, request: bytes) -> tuple[CertificateGrant, list[str]]:
        """Issue a joining node's certificate; return the grant and notes for its operator."""
        issuer = await self._synced_issuer()
        csr = await trio.to_thread.run_sync(check_csr, request)
        token = issuer.tokens.find_by_id(token_id)
        if token is not None:
            issuer.tokens.mark_used(token, csr.node_id, csr.key_hash)
        others = await trio.to_thread.run_sync(_certified_names, issuer, csr.node_id)
        node_name = token.node_name if token is not None else ""
        superseded = await self._find_superseded(node_name, csr, others) if node_name else []
        try:
            grant = await trio.to_thread.run_sync(issuer.join, token_id, request, superseded)
        except JoinTokenSharedError:
            if self._records is None:
                raise
            await self._records.claim_token(token_id, csr.node_id, csr.key_hash)
            grant = await trio.to_thread.run_sync(issuer.join, token_id, request, superseded)
        await self._publish_ca_records()
        notes = []
        for node_id in superseded:
            await self._security.record(
                "certificate.revoke", f"node:{node_id}", reason="superseded"
            )
            notes.append(
                f"This host replaces the previous {node_name} ({node_id}), whose certificates are now revoked."
            )
        return grant, notes + await self._name_conflict_notes(grant, others)

    async def _find_superseded(
        self, node_name: str, csr: Csr, others: dict[str, set[str]]
    ) -> list[str]:
        """Return the ids of the old nodes named *node_name* that a reinstalled host replaces.

        Revocation is irreversible, so it requires an administrator's token for that name, a host
        with the old node's address, and an old node that no peer can reach.
        """
        name = canonical_name(node_name)
        called = self._ids_by_name(node_name)
        # A removed node is not a member, and its certificate may carry only the host name.
        called += [
            node
            for node, names in others.items()
            if not _filter_ip_addresses(names).isdisjoint(csr.names)
            and self._network.members.name_of(node).lower() == node_name.lower()
        ]
        earlier = [node for node, names in others.items() if name in names or node in called]
        for node_id in earlier:
            if await self._is_up(node_id):
                raise _node_name_in_use_error(node_name, node_id)
            addresses = _filter_ip_addresses(others[node_id])
            if addresses and addresses.isdisjoint(csr.names):
                raise JoinConflictError(
                    f"node {node_name} already exists",
                    why=f"node {node_id} has that name and a different address, {', '.join(sorted(addresses))}; it is unreachable but may return",
                    remedy=f"if it is permanently lost, run `novacron node remove {node_id}` and `novacron certificate revoke {node_id}` on a voter, then repeat this command",
                )
        return earlier

    async def _name_conflict_notes(
        self, grant: CertificateGrant, others: dict[str, set[str]]
    ) -> list[str]:
        """Return advice on names omitted from the certificate because a dead node owns them."""
        notes = []
        owners = [node for node, names in others.items() if names.intersection(grant.left_out)]
        for node_id in owners[:2]:
            if not await self._is_up(node_id):
                names = ", ".join(sorted(others[node_id].intersection(grant.left_out)))
                notes.append(
                    f"Node {node_id} owns {names} and is unreachable. If this host replaces it, run `novacron certificate revoke {node_id}` on a voter, then start this node and run `novacron certificate renew` here. This node cannot vote until its certificate includes its address."
                )
        return notes

    def _ids_by_name(self, name: str) -> list[str]:
        rows = self._network.nodes()
        return [row["node_id"] for row in rows if name and row["name"].lower() == name.lower()]

    async def _is_up(self, node_id: str) -> bool:
        """Return whether the node is reachable from this node or any peer."""
        if node_id == self._security.certificates.material.node_id:
            return True
        await holders.connect_to_nodes(self._network, [node_id], PROBE_TIMEOUT_SECONDS)
        return bool(await self._network.find_witnesses(node_id))


def _certified_names(issuer: CertificateIssuer, applicant: str) -> dict[str, set[str]]:
    """Return the other nodes' certified host names and addresses, by node id. Blocks."""
    names: dict[str, set[str]] = defaultdict(set)
    for entry in (*issuer.ledger.read(), issuer.own_entry()):
        if entry.node_id != applicant and entry.is_valid(issuer.now()):
            names[entry.node_id].update(name for name in entry.names if name not in LOOPBACK)
    return dict(names)


def _filter_ip_addresses(names: Iterable[str]) -> set[str]:
    found = set()
    for name in names:
        try:
            ipaddress.ip_address(name)
        except ValueError:
            continue
        found.add(name)
    return found


def _node_name_in_use_error(node_name: str, node_id: str) -> JoinConflictError:
    return JoinConflictError(
        f"node {node_name} already exists",
        why=f"node {node_id} has that name and is up",
        remedy="choose another name; if that host was just powered off, retry in a minute",
    )
