"""Merging the records of other CA key holders into this node's files.

Each holder uses its own files, so commands work without a running node or a quorum. Records are
monotonic (used, revoked), so holders converge regardless of the order of updates.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from novacron.record import Record
from novacron.security.pki.issuer import CertificateIssuer
from novacron.security.pki.join_tokens import JoinToken
from novacron.security.pki.ledger import IssuedCertificate, prune_expired
from novacron.security.pki.revocations import Revocation, RevocationList
from novacron.security.pki.rotation_status import NodeReport, RotationStatus
from novacron.security.pki.trust_bundle import SETTLED


class AuthorityRecords(Record):
    """A CA key holder's records: tokens by id, certificates and revocations by serial."""

    tokens: Mapping[str, JoinToken] = {}
    certificates: Mapping[str, IssuedCertificate] = {}
    revocations: Mapping[str, Revocation] = {}
    reports: Mapping[str, NodeReport] = {}  # by node id; only during a rotation


def merge_certificate(
    known: IssuedCertificate | None, other: IssuedCertificate
) -> IssuedCertificate:
    """Merge two ledger entries for one certificate; the earliest revocation wins."""
    if known is None:
        return other
    revoked = min(
        (each for each in (known, other) if each.revoked is not None),
        key=lambda each: (each.revoked, each.reason),
        default=known,
    )
    return known._replace(
        revoked=revoked.revoked,
        reason=revoked.reason,
        node_revoked=known.node_revoked or other.node_revoked,
    )


def merge_ledger(
    issuer: CertificateIssuer, others: Iterable[IssuedCertificate]
) -> list[IssuedCertificate]:
    """Merge *others* and this node's certificate into the ledger; return its entries. Blocks."""
    now = issuer.now()
    with issuer.ledger.locked() as before:
        merged = {entry.serial: entry for entry in before}
        for entry in others:
            merged[entry.serial] = merge_certificate(merged.get(entry.serial), entry)
        # The first node's certificate is issued outside the ledger, yet must be revocable.
        own = issuer.own_entry()
        merged.setdefault(own.serial, own)
        entries = sorted(prune_expired(merged.values(), now), key=lambda entry: entry.issued)
        entries = _revoke_late_renewals(entries, now)
        if entries != before:
            issuer.ledger.write(entries)
        return entries


def _revoke_late_renewals(
    entries: Sequence[IssuedCertificate], now: float
) -> list[IssuedCertificate]:
    """Revoke certificates that were renewed while another holder was revoking their node.

    Only a new join restores a revoked node.
    """
    revocations = {entry.node_id: entry for entry in entries if entry.node_revoked}
    for entry in entries:
        last = revocations.get(entry.node_id)
        # The revocation marked everything then valid, so this join is later whatever the clocks
        # say.
        rejoined = entry.token is not None and not entry.node_revoked
        if last is not None and rejoined and entry.not_after > (last.revoked or now):
            del revocations[entry.node_id]
    return [
        entry._replace(revoked=now, reason=revocations[entry.node_id].reason, node_revoked=True)
        if entry.is_valid(now) and entry.node_id in revocations
        else entry
        for entry in entries
    ]


def merge_into_files(issuer: CertificateIssuer, others: AuthorityRecords) -> AuthorityRecords:
    """Merge *others* into this node's files; returns all current records. Blocks."""
    entries = merge_ledger(issuer, others.certificates.values())
    issuer.merge_crl(RevocationList(0, others.revocations, b""))
    tokens = issuer.tokens.merge_blocking(others.tokens.values())
    reports: dict[str, NodeReport] = {}
    bundle = issuer.authority.bundle()
    if bundle is not None and bundle.stage != SETTLED:
        status, issuing = RotationStatus(issuer.directory), issuer.authority.hashes()[0]
        for node_id, report in others.reports.items():
            status.save_report(node_id, report, issuing)
        reports = status.read()
    certificates = {entry.serial: entry for entry in entries}
    return AuthorityRecords(tokens, certificates, issuer.active_revocations(entries), reports)
