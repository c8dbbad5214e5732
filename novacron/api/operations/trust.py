"""Operations for joining the cluster, renewing and revoking certificates, and reading the audit log."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from novacron.api.errors import ClearTextError, NotHereError
from novacron.api.operations.operation import Group, closed, operation
from novacron.api.operations.voter_addresses import other_voters, own_addresses
from novacron.files import documents
from novacron.parsing.address import is_wildcard, partition_address

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.cluster.trust.authority_admission import NodeAdmission


class Trust(Group):
    forgiving = True

    @operation("node.join", "POST /join")
    @closed()
    async def join(self, caller: Caller, request: requests.JoinRequest) -> responses.Joined:
        """Join a node to the cluster: issue a certificate in exchange for a CSR and a join token.
        Repeating the request with the same key returns the same response until the token expires.
        """
        security = self._services.security
        name = caller.principal.name
        if not caller.private:
            # An eavesdropper may have the token now.
            await trio.to_thread.run_sync(security.join_tokens.revoke_blocking, name)
            raise ClearTextError(
                "join refused",
                why="the join token was sent without TLS and has been revoked",
                remedy="set api.tls to on for this node, and create a new join token",
                key="api.tls",
            )
        trust = self._services.trust
        if trust is not None and trust.available:
            grant, notes = await (await trust.admission()).join(name, request.csr.encode())
        else:
            issuer = await trio.to_thread.run_sync(security.issuer)
            grant = await trio.to_thread.run_sync(issuer.join, name, request.csr.encode())
            notes = []
        caller.target = f"node:{grant.node_id}"
        return {
            "node_id": grant.node_id,
            "serial": grant.serial,
            "certificate": grant.certificate,
            "authority": grant.authority,
            "not_after": documents.format_time(grant.not_after),
            "left_out": list(grant.left_out),
            "node_name": grant.node_name,
            "notes": notes,
            "revocations": security.certificates.revocations.current.pem.decode(),
            "authority_node": self._services.identity.node_id,
            "peer": self._peer_address(),
            "time": documents.format_time(security.now()),
        }

    @operation("join_token.create", "POST /join-tokens", creates=True, forgiving=False)
    @closed()
    async def create_join_token(
        self, caller: Caller, request: requests.JoinTokenRequest
    ) -> responses.CreatedJoinToken:
        """Create a token that lets one host join the cluster. It is returned only once. Send the
        request to a node that holds the CA key: a voter, or the first node."""
        from novacron.cluster.trust.addressed_token import encode

        admission, name = await self._admission(), request.node_name or ""
        own = own_addresses(self._services) if request.with_addresses else None
        created = await admission.create_token(name, request.ttl)
        caller.target = f"token:{created.id}"
        if own is not None:
            voters = [own, *await other_voters(self._services, own)]
            admitting = [each.api for each in (voters if created.any_voter else [own])]
            token = encode(created.token, name, admitting, [each.peer for each in voters])
            created = created._replace(token=token)
        return {
            "id": created.id,
            "token": created.token,
            "authority": created.authority,
            "expires": documents.format_time(created.expires),
            "any_voter": created.any_voter,
            "node_name": request.node_name,
        }

    @operation("certificate.revoke", "POST /certificates/revoke", forgiving=False)
    @closed()
    async def revoke(
        self, caller: Caller, request: requests.RevocationRequest
    ) -> responses.RevokedCertificates:
        """Revoke all certificates of a node, or one by serial number, in the whole cluster. Send
        the request to a node that holds the CA key. This cannot be undone."""
        caller.target = f"certificate:{request.target}"
        admission = await self._admission()
        return {"revoked": await admission.revoke(request.target.strip(), request.reason)}

    async def _admission(self) -> NodeAdmission:
        """Return the service that admits nodes and revokes certificates, or raise NotHereError."""
        trust = self._services.trust
        if trust is None or not trust.available:
            raise NotHereError(
                "this node cannot admit nodes or revoke certificates",
                why="the trust component is not running",
                remedy="run `novacron components` to see why",
            )
        return await trust.admission()

    @operation("certificate.renew", "POST /certificate/renew")
    @closed()
    async def renew(
        self, caller: Caller, request: requests.Nothing
    ) -> responses.RenewedCertificate:
        """Renew the node's certificate now: locally if it holds the CA key, otherwise via a peer."""
        trust = self._services.trust
        if trust is None:
            raise NotHereError("cannot renew the certificate", why="the trust component is absent")
        await trust.renew()
        material = self._services.security.certificates.material
        return {"serial": material.serial, "not_after": documents.format_time(material.not_after)}

    @operation("anchor.list", "GET /audit/anchors", action="anchors.read")
    @closed()
    async def list_anchors(self, caller: Caller, request: requests.OfNode) -> responses.AnchorList:
        """List the audit log anchors (checkpoints) in the shared database, newest first.

        Returns the last 5,000 of one node or the newest of each, and whether the table is
        append-only; none without a shared database. Used by `novacron audit verify --anchors`.
        """
        services = self._services
        if services.configuration.loaded.settings.database.engine != "postgresql":
            return {"shared": False, "append_only": None, "anchors": []}
        from novacron.cluster.anchoring.checkpoints import CheckpointTable

        table = CheckpointTable(services.database)
        found = await table.newest(request.node_id)
        may_change = await table.is_mutable()
        # In a thread: thousands of entries would block the event loop.
        entries = await trio.to_thread.run_sync(lambda: [anchor.document() for anchor in found])
        return {"shared": True, "append_only": not may_change, "anchors": entries}

    @operation("audit.list", "GET /audit", action="audit.read", forgiving=False, gathered=True)
    @closed()
    async def list_audit_records(
        self, caller: Caller, request: requests.ReadAudit
    ) -> responses.AuditPage:
        """List this node's audit records, newest first; pass `next` as `before` to continue."""
        from novacron.security.audit.export import Selection
        from novacron.security.audit.pages import read_page

        directory = self._services.security.audit.directory
        selection = Selection(**request.model_dump(exclude={"before", "limit", "search"}))
        return await trio.to_thread.run_sync(
            read_page, directory, request.before, request.limit, request.search, selection
        )

    def _peer_address(self) -> str:
        """Return this node's peer address, or only the port if it listens on all addresses."""
        advertised = self._services.configuration.loaded.settings.network.advertise_address
        address = advertised or self._services.node.addresses.get("peer", "")
        host, port = partition_address(address)
        return f":{port}" if port and is_wildcard(host) else address
