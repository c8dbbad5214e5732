"""Join tokens, issued certificates and revocations as collections that the voters share.

Each CA key holder merges them into its files and publishes the records that only it has. Nothing is
shared while the state is in one node's file, or in an external etcd, where any node could write
these records.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from novacron.cluster.collections.collection import BOOKKEEPING, TRANSIENT, Collection, SharedRecord
from novacron.cluster.errors import AuthorityUnreachableError, TrustMessageError
from novacron.cluster.members import CERTIFICATES, CertificateRecord
from novacron.cluster.state.errors import StateError
from novacron.cluster.tokens.lookups import LookupLimit
from novacron.cluster.trust import authority_holders as holders
from novacron.cluster.trust.messages import ISSUED, IssuedRecord, encode_trust_message, unpack
from novacron.errors import NetworkError, NovaCronError
from novacron.files import documents
from novacron.network import Network
from novacron.pacing.retry import seconds_to_tick
from novacron.record import Record
from novacron.security import Security
from novacron.security.errors import NotAuthorityError
from novacron.security.pki import inspection
from novacron.security.pki.join_tokens import JoinToken, parse_id
from novacron.security.pki.ledger import RETENTION_SECONDS, IssuedCertificate, key_holders
from novacron.security.pki.record_merge import (
    AuthorityRecords,
    merge_certificate,
    merge_into_files,
    merge_ledger,
)
from novacron.security.pki.revocations import Revocation
from novacron.security.pki.rotation_status import NodeReport
from novacron.security.storage import read_record

if TYPE_CHECKING:
    from novacron.cluster.collections.service import Collections
    from novacron.cluster.state.service import ClusterStateService

logger = logging.getLogger("novacron.trust")

POLL_SECONDS: Final = 1.0
"""How often to check the files, which commands modify outside the daemon."""
RETRY_SECONDS: Final = 3.0
QUORUM_SECONDS: Final = 5.0
"""How long a caller waits for the cluster state before continuing without it."""


class JoinTokenRecord(SharedRecord):
    """See :class:`JoinToken`."""

    id: str
    name: str
    hash: str
    """SHA-256 of the secret, hexadecimal."""
    created: float
    expires: float
    node_id: str | None
    revoked: float | None
    used: float | None
    used_by: str
    used_key: str
    node_name: str


class RevocationRecord(SharedRecord):
    at: float
    reason: str


class RotationReportRecord(SharedRecord):
    """See :class:`NodeReport`."""

    number: int
    issuer: str
    at: float


JOIN_TOKENS: Final = Collection("join-tokens", JoinTokenRecord, TRANSIENT, voters_only=True)
REVOCATIONS: Final = Collection("revocations", RevocationRecord, BOOKKEEPING, voters_only=True)
ROTATION_REPORTS: Final = Collection(
    "rotation-reports", RotationReportRecord, TRANSIENT, voters_only=True
)
_ALL: Final[tuple[Collection[Any], ...]] = (
    JOIN_TOKENS,
    CERTIFICATES,
    REVOCATIONS,
    ROTATION_REPORTS,
)

S = TypeVar("S", bound=SharedRecord)
R = TypeVar("R", bound=Record)


def _shared_to_local_record(kind: type[R], record: SharedRecord) -> R:
    """Convert a CA record, such as a join token, from its cluster state form to its file form."""
    fields = record.model_dump()
    if kind is JoinToken:
        fields["hash"] = bytes.fromhex(fields["hash"])
    return kind._read(fields)


def _to_shared_record(kind: type[S], local: Record, old: S | None) -> S:
    """Convert *local* to a collection record, keeping a newer release's fields from *old*."""
    fields = local._asdict()
    if isinstance(local, JoinToken):
        fields["hash"] = local.hash.hex()
        del fields["published"]
    return kind.model_validate({**(old.model_dump() if old is not None else {}), **fields})


class CaRecordSync:
    """Syncs the CA's local records with the cluster state; *issuers* are peers with the CA key."""

    def __init__(
        self, security: Security, network: Network, service: ClusterStateService, issuers: set[str]
    ) -> None:
        self._security = security
        self._certificates = security.certificates
        self._network = network
        self._service = service
        self._issuers = issuers
        self._woken = trio.Event()
        self._merging = trio.Lock()
        self._lookups = LookupLimit("the cluster state")
        self.failure = ""
        """Why the last sync failed, unless the cause was a missing quorum."""

    async def run(self) -> None:
        """Sync the CA's records with the cluster state whenever either changes."""
        seen: object = None
        collections = self._service.collections
        collections.subscribe_reload(self._wake_sync_loop)
        for collection in _ALL:
            collections.subscribe(collection, self._wake_sync_loop)
        try:
            while True:
                situation = self._change_marker()
                if situation is not None and (self._woken.is_set() or situation != seen):
                    seen, self._woken = situation, trio.Event()
                    if not await self._sync_and_log_failure(self.publish):
                        seen = None
                        await trio.sleep(RETRY_SECONDS)
                elif situation is None:
                    seen, self._woken, self.failure = None, trio.Event(), ""
                with trio.move_on_after(seconds_to_tick(trio.current_time(), POLL_SECONDS)):
                    await self._woken.wait()
        finally:
            collections.unsubscribe(self._wake_sync_loop)

    def _wake_sync_loop(self, key: str = "") -> None:
        self._woken.set()

    def _change_marker(self) -> object:
        """Return a value that changes when there may be records to publish; None if not sharing."""
        if not self._shares_records_with_voters():
            return None
        pki = self._service.directory.pki
        files = (self._security.join_tokens.path, pki / "issued.json", pki / "rotation.json")
        return (
            self._service.collections.is_voter(),
            self._service.voter.needs_ca_restart,
            self._certificates.material.digest,
            self._certificates.revocations.current.number,
            *map(documents.file_stamp, files),
        )

    def _shares_records_with_voters(self) -> bool:
        """Return whether this node syncs its CA records through the cluster state."""
        voter_set = self._service.voter_list.current
        return (
            not self._service.external
            and voter_set is not None
            # After `cluster recover` or a restore, the records are in one node's file.
            and (voter_set.engine == "etcd" or bool(self._service.collections.view(CERTIFICATES)))
            and self._certificates.holds_authority_key
        )

    async def _sync_and_log_failure(self, work: Callable[[], Any]) -> bool:
        """Run *work* to sync CA records with the voters; return whether it succeeded."""
        try:
            await work()
        except (StateError, NetworkError) as exc:
            logger.debug("cannot publish the CA records yet: %s", exc)
            return False
        except Exception as exc:
            failure = f"cannot share join tokens and certificates with the voters: {exc}"
            if failure != self.failure:
                logger.warning(failure, exc_info=not isinstance(exc, NovaCronError))
            self.failure = failure
            return False
        self.failure = ""
        return True

    async def try_publish(self) -> bool:
        """Publish the CA records and return whether that succeeded in time; retried otherwise."""
        with trio.move_on_after(QUORUM_SECONDS):
            return await self._sync_and_log_failure(self.publish)
        return False

    async def merge(self) -> AuthorityRecords | None:
        """Merge the replicated CA records into the local files; return None if not sharing."""
        if not self._shares_records_with_voters():
            return None
        collections = self._service.collections
        async with self._merging:
            views = [dict(collections.view(collection)) for collection in _ALL]
            return await trio.to_thread.run_sync(
                self._merge_records_into_files, views, collections.is_voter()
            )

    def _merge_records_into_files(
        self, views: list[dict[str, Any]], is_voter: bool
    ) -> AuthorityRecords:
        """Merge the CA's records (join tokens, certificates) from the cluster state to disk."""
        kinds: tuple[Any, ...] = (JoinToken, IssuedCertificate, Revocation, NodeReport)
        shared = AuthorityRecords(
            *(
                {key: _shared_to_local_record(kind, record) for key, record in view.items()}
                for kind, view in zip(kinds, views, strict=True)
            )
        )
        if not is_voter:
            # A non-voter's replica comes from a peer, so it must not admit or revoke anything.
            listed = self._certificates.revocations.current.entries
            certificates = {
                serial: entry._replace(node_revoked=False)
                for serial, entry in shared.certificates.items()
                if entry.revoked is None or serial in listed
            }
            shared = AuthorityRecords(certificates=certificates, reports=shared.reports)
        material = self._certificates.material
        if self._certificates.is_first_node and not self._service.voter.needs_ca_restart:
            # The first node sends no reports.
            own = NodeReport(material.roots_number, material.issuer, self._security.now())
            shared = shared._replace(reports={**shared.reports, material.node_id: own})
        return merge_into_files(self._security.issuer(), shared)

    async def fetch_token(self, secret: str, source: str) -> None:
        """Fetch an unknown join token from the cluster state, rate-limited by *source* address."""
        id = parse_id(secret)
        if (
            id is None
            or not self._shares_records_with_voters()
            or self._security.join_tokens.find_by_id(id)
        ):
            return
        collections = self._service.collections
        try:
            with self._lookups.admit(source):
                record, _ = await collections.read(JOIN_TOKENS, id, within=QUORUM_SECONDS)
                if record is not None:
                    await self.merge()
        except NovaCronError as exc:
            logger.debug("cannot look up join token %s: %s", id, exc)

    async def claim_token(self, id: str, node_id: str, key: str) -> None:
        """Mark a join token as used by *key*, cluster-wide and in the local file.

        Raises JoinTokenError if used, revoked or expired; AuthorityUnreachableError without quorum.
        """
        tokens = self._security.join_tokens
        known = tokens.find_by_id(id)
        if known is None or self._service.external or not self._service.collections.is_voter():
            return

        def mark_join_token_used(old: JoinTokenRecord | None) -> JoinTokenRecord:
            token = known if old is None else _shared_to_local_record(JoinToken, old).merged(known)
            return _to_shared_record(JoinTokenRecord, tokens.mark_used(token, node_id, key), old)

        try:
            record = await self._service.collections.update(
                JOIN_TOKENS, id, mark_join_token_used, within=QUORUM_SECONDS
            )
        except StateError as exc:
            raise AuthorityUnreachableError(
                "cannot use the join token now",
                why="without a quorum, this node cannot tell whether another voter has already accepted the token",
                remedy="retry when the cluster has a quorum, or create a new token on this node",
            ) from exc
        assert record is not None
        await trio.to_thread.run_sync(
            tokens.merge_blocking, [_shared_to_local_record(JoinToken, record)]
        )

    async def publish(self, *, tokens: bool = True) -> None:
        """Sync the CA records in both directions; raise StateError without a quorum."""
        local = await self.merge()
        if local is None:
            return
        collections = self._service.collections
        if not collections.is_voter():
            await self._forward_to_voter(collections, local.certificates)
            return
        issuing = self._certificates.authority_hashes()[0]

        def newer_rotation_report(known: NodeReport | None, own: NodeReport) -> NodeReport:
            return own if known is None or own.supersedes(known, issuing) else known

        put = partial(self._publish_changed_records, collections)
        # Voters of older releases delete old records; publishing those again would never end.
        horizon = self._security.now() - RETENTION_SECONDS
        certificates = {
            serial: entry
            for serial, entry in local.certificates.items()
            if entry.not_after > horizon or serial in collections.view(CERTIFICATES)
        }
        revocations = {
            serial: entry
            for serial, entry in local.revocations.items()
            if entry.at > horizon
            or (serial in certificates and certificates[serial].not_after > self._security.now())
        }
        await put(CERTIFICATES, CertificateRecord, certificates, merge_certificate)
        await put(REVOCATIONS, RevocationRecord, revocations, lambda known, own: known or own)
        await put(ROTATION_REPORTS, RotationReportRecord, local.reports, newer_rotation_report)
        await self._prune(collections, local)
        # Using a published token needs a quorum, so publish only if another node could accept it.
        others = key_holders(list(local.certificates.values()), self._security.now())
        if tokens and others - {self._certificates.material.node_id}:
            await self._publish_join_tokens(collections, local.tokens)

    async def _publish_changed_records(
        self,
        collections: Collections,
        collection: Collection[S],
        kind: type[S],
        records: Mapping[str, R],
        merge: Callable[[R | None, R], R],
    ) -> None:
        def merge_into_shared_record(own: R, old: S | None) -> S:
            """Merge a local CA record into its version in the cluster state."""
            return _to_shared_record(
                kind,
                merge(None if old is None else _shared_to_local_record(type(own), old), own),
                old,
            )

        for key, own in records.items():
            await trio.lowlevel.checkpoint()
            known = collections.view(collection).get(key)
            if merge_into_shared_record(own, known) != known:
                await collections.update(collection, key, partial(merge_into_shared_record, own))

    async def _publish_join_tokens(
        self, collections: Collections, tokens: Mapping[str, JoinToken]
    ) -> None:
        files, changed = self._security.join_tokens, {}
        for id, token in tokens.items():
            if not token.published:
                # Confirm a quorum. Without one the token stays usable on this node alone.
                await collections.read(JOIN_TOKENS, id, within=QUORUM_SECONDS)
                await trio.to_thread.run_sync(files.begin_publishing_blocking, id)
            # The token may have been used on this node in the meantime.
            changed[id] = files.find_by_id(id) or token
        await self._publish_changed_records(
            collections,
            JOIN_TOKENS,
            JoinTokenRecord,
            changed,
            lambda known, own: own if known is None else known.merged(own),
        )

    async def _prune(self, collections: Collections, local: AuthorityRecords) -> None:
        """Delete records that expired over 31 days ago from the cluster state.

        The dates are checked here because the views may have grown since the merge.
        """
        horizon = self._security.now() - 31 * 86400.0
        certificates = collections.view(CERTIFICATES)
        expired = [serial for serial, one in certificates.items() if one.not_after < horizon]
        keys: list[tuple[Collection[Any], str]] = [
            (CERTIFICATES, serial) for serial in expired if serial not in local.certificates
        ]
        keys += [
            (JOIN_TOKENS, id)
            for id, token in collections.view(JOIN_TOKENS).items()
            if token.expires < horizon
        ]
        keys += [
            (REVOCATIONS, serial)
            for serial, one in collections.view(REVOCATIONS).items()
            if serial not in local.revocations and one.at < horizon
        ]
        for collection, key in keys:
            await collections.commit([], [collection.delete(key)])

    async def _forward_to_voter(
        self, collections: Collections, entries: Mapping[str, IssuedCertificate]
    ) -> None:
        """Send certificates issued by this non-voter to a voter, so that they can be revoked."""
        view, horizon = collections.view(CERTIFICATES), self._security.now() - RETENTION_SECONDS
        unknown = [
            entry
            for serial, entry in entries.items()
            if (serial not in view and entry.not_after > horizon)
            or (serial in view and entry.node_revoked and not view[serial].node_revoked)
        ]
        if not unknown or not self._issuers:
            return
        voters = await holders.connect_to_nodes(
            self._network, filter(self._service.is_voter, list(self._issuers))
        )
        if not voters:
            raise AuthorityUnreachableError("no voter with the CA key is reachable")
        for entry in unknown:
            body = await trio.to_thread.run_sync(self._sign_ledger_entry, entry)
            await voters[0].request(ISSUED, body, within=QUORUM_SECONDS)

    def _sign_ledger_entry(self, entry: IssuedCertificate) -> bytes:
        """Encode the record of an issued certificate as a message signed with the CA key."""
        authority = self._security.issuer().authority
        message = IssuedRecord(json.dumps(entry._asdict()).encode(), b"")
        proof = inspection.sign(authority.load_key(authority.hashes()[0]), message.signed_text())
        return encode_trust_message(message._replace(proof=proof))

    async def handle_issued(self, body: bytes) -> bytes:
        """Handle ``trust.issued``: record a certificate issued by a non-voting CA node."""
        if not self._certificates.holds_authority_key:
            raise NotAuthorityError("this node does not hold the CA key")
        await trio.to_thread.run_sync(self._import_ledger_entry, unpack(IssuedRecord, body))
        self._wake_sync_loop()
        return b""

    def _import_ledger_entry(self, message: IssuedRecord) -> None:
        """Add a peer's record of an issued certificate to the ledger if the CA key signed it."""
        issuer = self._security.issuer()
        root = issuer.authority.certificate()
        if not inspection.is_valid_signature(root, message.signed_text(), message.proof):
            raise TrustMessageError("rejected a certificate ledger entry not signed by the CA key")
        merge_ledger(issuer, [read_record(IssuedCertificate, json.loads(message.entry))])
