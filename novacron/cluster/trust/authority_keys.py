"""Copies the CA key to each voter, and deletes the copy of a node that no longer votes.

A holder releases the key only to a node that its local etcd lists as a voter, since any node can
gossip a voter list. So the key is never copied with an external etcd, without etcd, or from an HSM.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio
from cryptography.hazmat.primitives.serialization import Encoding

from novacron.cluster.state.errors import StateError
from novacron.cluster.trust import authority_holders as holders
from novacron.cluster.trust.messages import KEY, Holder, Keys, encode_trust_message, unpack
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.session import PeerSession
from novacron.pacing.retry import backoff_delay, seconds_to_tick
from novacron.security import Security
from novacron.security.errors import NotAuthorityError
from novacron.security.pki import inspection, key_files
from novacron.security.pki.authority_copy import VoterAuthority

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService
    from novacron.cluster.trust.authority_records import CaRecordSync

logger = logging.getLogger("novacron.trust")

POLL_SECONDS: Final = 1.0
MAX_RETRY_SECONDS: Final = 30.0
RECONCILE_INTERVAL_SECONDS: Final = 3600.0
KEY_REQUEST_TIMEOUT_SECONDS: Final = 30.0
UNREACHABLE_GRACE_SECONDS: Final = 10.0
"""Avoids a false alarm while a holder restarts or this node boots."""


class CaKeyExchange:
    """Sends the CA key to voters, and fetches or deletes this node's copy.

    *issuers* are the peers that last reported holding it; *renew* renews this node's certificate.
    """

    def __init__(
        self,
        security: Security,
        network: Network,
        service: ClusterStateService,
        records: CaRecordSync,
        issuers: set[str],
        renew: Callable[[], Awaitable[None]],
    ) -> None:
        self._security = security
        self._certificates = security.certificates
        self._network = network
        self._service = service
        self._records = records
        self._issuers = issuers
        self._renew = renew
        self._woken = trio.Event()
        self._unreachable_since: float | None = None
        self._failure = ""

    @property
    def health_problem(self) -> str:
        """The problem to report in the health check, or an empty string."""
        since = self._unreachable_since
        if since is not None and trio.current_time() - since > UNREACHABLE_GRACE_SECONDS:
            return (
                "no node with the CA key is reachable, so no node can join, renew its certificate or "
                "be revoked; see the runbook authority-key"
            )
        return self._failure

    async def handle_holder_query(self, session: PeerSession) -> bytes:
        """Handle ``trust.holder``: report which CA keys this node holds and would release."""
        held = self._certificates.held_ca_keys()
        would_release = bool(held) and not await self._reason_to_withhold_key(session.node_id)
        return encode_trust_message(
            Holder(list(held), self._security.master_key_in_hsm, would_release)
        )

    async def handle_key_request(self, session: PeerSession) -> bytes:
        """Handle ``trust.key``: send the CA keys to a voter."""
        if why := await self._reason_to_withhold_key(session.node_id):
            raise NotAuthorityError(f"refusing to send the CA key: {why}")
        # The new holder must know every certificate, this node's too, even if this node dies next.
        await self._records.publish(tokens=False)
        if self._certificates.revocations.find(session.serial) is not None:
            raise NotAuthorityError(
                "refusing to send the CA key: the requester's certificate is revoked"
            )
        return encode_trust_message(
            Keys(await trio.to_thread.run_sync(self._export_private_ca_keys))
        )

    async def _reason_to_withhold_key(self, node_id: str) -> str:
        """Return why a node may not have the CA key, or "" if it may."""
        if not self._certificates.holds_authority_key:
            return "this node does not hold the key"
        if self._security.master_key_in_hsm:
            return "the key is protected by an HSM"
        if self._service.external or not self._service.voter.running:
            return "this node has no etcd member to confirm that the requester is a voter"
        with trio.move_on_after(holders.QUERY_TIMEOUT_SECONDS):
            try:
                # Without a leader, the member list may predate the node's removal.
                if (await self._service.voter.member.get_etcd_status()).leader != 0:
                    seats = await self._service.voter.member.seats()
                    voters = {seat.name for seat in seats if not seat.learner}
                    return (
                        ""
                        if {node_id, self._service.node_id} <= voters
                        else "only voters share the key"
                    )
            except StateError as exc:
                logger.debug("cannot list etcd members: %s", exc)
        return "this node's etcd has no quorum"

    def _export_private_ca_keys(self) -> list[bytes]:
        authority = self._security.issuer().authority
        keys = map(authority.load_key, self._certificates.held_ca_keys())
        return [inspection.serialize_private_key(key, Encoding.DER) for key in keys]

    def wake(self) -> None:
        """Wake the loop that fetches or deletes this node's CA key."""
        self._woken.set()

    async def run(self) -> None:
        """Fetch or delete this node's copy of the CA key whenever its role changes."""
        seen: object = None
        due, tries = 0.0, 0
        while self._certificates.joined is not None or self._certificates.is_first_node:
            self._woken = trio.Event()
            situation = self._change_marker()
            if situation != seen:
                seen, due, tries = situation, 0.0, 0
            if trio.current_time() >= due:
                settled = await self._try_sync_key_with_role()
                tries += 1
                delay = backoff_delay(tries, POLL_SECONDS, MAX_RETRY_SECONDS)
                due = trio.current_time() + (RECONCILE_INTERVAL_SECONDS if settled else delay)
            with trio.move_on_after(seconds_to_tick(trio.current_time(), POLL_SECONDS)):
                await self._woken.wait()

    def _change_marker(self) -> object:
        """Return the cheap inputs of :meth:`_reconcile`, for change detection."""
        return (
            self._service.is_voter(self._service.node_id),
            self._service.voter.running,
            self._certificates.material.digest,
            self._certificates.held_ca_keys(),
            self._connected_ca_key_holders(),
        )

    def _connected_ca_key_holders(self) -> set[str]:
        return {node for node in self._issuers if self._network.session(node) is not None}

    async def _try_sync_key_with_role(self) -> bool:
        """Fetch or delete this node's CA key copy to match its voter role; return if settled."""
        try:
            settled = await self._reconcile()
        except Exception as exc:
            failure = f"cannot update this node's copy of the CA key: {exc}"
            if failure != self._failure:
                logger.warning(failure, exc_info=not isinstance(exc, NovaCronError))
            self._failure = failure
            return False
        self._failure = ""
        return settled

    async def _reconcile(self) -> bool:
        """Fetch or delete CA keys to match this node's role; return whether it is in sync."""
        certificates = self._certificates
        if certificates.joined is None:
            return True
        votes = not self._service.external and self._service.is_voter(self._service.node_id)
        if certificates.holds_authority_key or self._connected_ca_key_holders():
            self._unreachable_since = None
        else:
            self._unreachable_since = self._unreachable_since or trio.current_time()
            voters = (
                self._service.voter_list.current.nodes if self._service.voter_list.current else ()
            )
            others = [row["node_id"] for row in self._network.nodes()[1:]]
            await holders.connect_to_nodes(self._network, [*self._issuers, *voters, *others])
            return False
        if votes:
            settled = await self._fetch_missing_ca_keys()
        else:
            settled = not certificates.held_ca_keys() or await self._delete_keys()
        # A joining host sends its token only to a node whose certificate marks it as a holder.
        marked = await trio.to_thread.run_sync(self._certificate_marks_ca_holder)
        if marked != certificates.holds_authority_key:
            await self._renew()
        if certificates.holds_authority_key:
            await trio.to_thread.run_sync(self._renew_authority)
        return settled

    async def _fetch_missing_ca_keys(self) -> bool:
        certificates = self._certificates
        missing = set(certificates.authority_hashes()) - set(certificates.held_ca_keys())
        if not missing:
            return True
        voters = self._service.voter_list.current.nodes if self._service.voter_list.current else ()
        others = [node for node in (*self._issuers, *voters) if node != self._service.node_id]
        sessions = await holders.connect_to_nodes(self._network, others)
        responses = await holders.query_holders(sessions)
        for session in sessions:
            response = responses.get(session.node_id)
            if response is None or not response.would_release or not missing & set(response.keys):
                continue
            try:
                keys = unpack(
                    Keys, await session.request(KEY, b"", within=KEY_REQUEST_TIMEOUT_SECONDS)
                ).keys
            except NovaCronError as exc:
                logger.debug("node %s did not send the CA key: %s", session.node_id, exc)
                continue
            stored = await trio.to_thread.run_sync(self._store_received_ca_keys, keys)
            for hash in missing.intersection(stored):
                logger.info("received a copy of the CA key", extra={"peer": session.node_id})
                target = f"authority:{hash[:16]}"
                await self._security.record("authority.receive", target, source=session.node_id)
            missing -= set(stored)
            if not missing:
                break
        return not missing

    def _store_received_ca_keys(self, keys: list[bytes]) -> list[str]:
        authority = self._security.issuer().authority
        assert isinstance(authority, VoterAuthority)
        return authority.store_keys(keys)

    async def _delete_keys(self) -> bool:
        """Delete this node's CA keys once its etcd member is gone and a voter has a copy."""
        if self._service.voter.member_config is not None:
            return False
        issuing = self._certificates.authority_hashes()[0]
        voters = [node for node in self._issuers if self._service.is_voter(node)]
        responses = await holders.query_holders(
            await holders.connect_to_nodes(self._network, voters)
        )
        if not any(
            response is not None and issuing in response.keys for response in responses.values()
        ):
            return False
        await trio.to_thread.run_sync(key_files.remove_copies, self._service.directory)
        logger.info("deleted the local copy of the CA key: this node is no longer a voter")
        await self._security.record("authority.delete_copy", f"authority:{issuing[:16]}")
        return True

    def _certificate_marks_ca_holder(self) -> bool:
        """Return whether this node's certificate identifies it as a holder of the CA key."""
        own = inspection.load_certificates(self._certificates.material.trusted[1], "node.pem")[0]
        return inspection.is_ca_holder(own)

    def _renew_authority(self) -> None:
        """Renew the CA certificate if due, later than the first node would in case it still runs."""
        issuer, joined = self._security.issuer(), self._certificates.joined
        assert joined is not None
        window = min(joined.renew_before_seconds, issuer.settings.ca_days * 86400.0 / 3) / 2
        issuer.authority.ensure_certificate(
            issuer.node_id, issuer.now(), window, issuer.settings.clock_tolerance
        )
