"""Which certificates belong to a partner, as its CAs rotate and it revokes nodes. No I/O."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from novacron.files.documents import format_time
from novacron.orchestration.frame.records.pairings import PartnerTrust
from novacron.orchestration.sites.pairing.errors import SiteRefusedError
from novacron.orchestration.sites.pairing.messages import (
    Authorities,
    Introduction,
    Report,
    printable,
)
from novacron.record import Record
from novacron.security.errors import CertificateError, RevocationListError, TrustBundleError
from novacron.security.pki import inspection, lineage, trust_bundle
from novacron.security.pki.revocations import verify_crl

if TYPE_CHECKING:
    from cryptography import x509

NOTABLE_OFFSET_SECONDS: Final = 30.0
MAX_ROOTS_BYTES: Final = 64 * 1024
MAX_SERIAL_DIGITS: Final = 40
"""As in RFC 5280. With both limits a pairing's record can always be written, and so revoked."""
_MAX_CHAIN_LENGTH: Final = 6
_CORRUPT: Final[tuple[type[Exception], ...]] = (CertificateError, *inspection.X509_ERRORS)


class ForeignNode(Record):
    """A node of another site, as its certificate proves."""

    id: str
    serials: tuple[str, ...]
    """Its own, and those whose revocation applies to it."""
    root_hash: str


def load_chain(pem: str) -> list[x509.Certificate]:
    """Parse certificates from another site. Raises SiteRefusedError."""
    try:
        found = inspection.load_certificates(pem.encode(errors="replace"), "of the other site")
        for one in found:
            one.public_key()
    except _CORRUPT as exc:
        raise SiteRefusedError("a certificate of the other site is corrupt") from exc
    return found


def roots_of(trust: PartnerTrust) -> list[x509.Certificate]:
    return [load_chain(pem)[0] for pem in trust.roots]


def root_hashes(trust: PartnerTrust) -> list[str]:
    return [inspection.authority_hash(root) for root in roots_of(trust)]


def _within_limit(roots: tuple[str, ...]) -> tuple[str, ...]:
    if (size := sum(map(len, roots))) > MAX_ROOTS_BYTES:
        raise SiteRefusedError(
            "the CA certificates of a site are too long",
            why=f"they have {size} bytes, and the limit is {MAX_ROOTS_BYTES}",
        )
    return roots


def _as_recorded(roots: Iterable[x509.Certificate]) -> tuple[str, ...]:
    return _within_limit(tuple(inspection.as_pem(root).decode() for root in roots))


def _offered_roots(offered: Authorities) -> list[x509.Certificate]:
    return [load_chain(pem)[0] for pem in _within_limit(offered.roots)]


def first_trust(offered: Authorities, pinned: Collection[str] | None = None) -> PartnerTrust:
    """Return the trust at the first contact: in all that is *offered*, or only in *pinned* keys."""
    return PartnerTrust(
        roots=_as_recorded(
            root
            for root in _offered_roots(offered)
            if pinned is None or inspection.authority_hash(root) in pinned
        ),
        roots_number=offered.number,
        is_external=offered.is_external,
    )


def follow_rotations(trust: PartnerTrust, offered: Authorities, now: float) -> PartnerTrust:
    """Apply each newer list that all trusted CAs have signed, so it may come from anyone."""
    for text in offered.bundles if trust.roots else ():
        with contextlib.suppress(TrustBundleError):
            bundle = trust_bundle.check(text.encode(errors="replace"), roots_of(trust), now)
            if bundle.number > trust.roots_number:
                roots = _as_recorded(load_chain(pem)[0] for pem in bundle.roots)
                trust = trust.merged(PartnerTrust(roots=roots, roots_number=bundle.number))
    return trust


def follow_report(
    trust: PartnerTrust, report: Report, reporter: ForeignNode, now: float
) -> PartnerTrust:
    """Apply what an authenticated node of the partner reports."""
    if (offered := report.authorities) is not None:
        if trust.is_external:
            trust = _follow_external(trust, offered, reporter, now)
        else:
            trust = follow_rotations(trust, offered, now)
    if report.revocations:
        # A list of a CA that is not trusted here yet is sent again.
        with contextlib.suppress(RevocationListError):
            listed = verify_crl(report.revocations.encode(errors="replace"), roots_of(trust))
            serials = tuple(one for one in listed.entries if len(one) <= MAX_SERIAL_DIGITS)
            trust = trust.merged(PartnerTrust(revoked=serials, revoked_number=listed.number))
    return trust


def _follow_external(
    trust: PartnerTrust, offered: Authorities, reporter: ForeignNode, now: float
) -> PartnerTrust:
    """Follow a list that nothing signs, only so far that a stolen node key gains nothing.

    It adds no key. A CA may renew its certificate, and a node of a younger CA may retire it.
    """
    roots, listed = roots_of(trust), _offered_roots(offered)
    own = next((one for one in roots if inspection.authority_hash(one) == reporter.root_hash), None)
    if own is None:
        return trust
    kept = []
    for root in roots:
        key = inspection.authority_hash(root)
        versions = [one for one in listed if inspection.authority_hash(one) == key]
        if versions or root.not_valid_before_utc >= own.not_valid_before_utc:
            renewals = (one for one in versions if _renews(one, root, now))
            kept.append(next(renewals, root))
    if kept == roots:
        return trust
    return trust.merged(PartnerTrust(roots=_as_recorded(kept), roots_number=trust.roots_number + 1))


def _renews(new: x509.Certificate, root: x509.Certificate, now: float) -> bool:
    begins, ends = inspection.validity(new)
    return (
        begins <= now
        and ends > inspection.validity(root)[1]
        and new.subject == root.subject
        and inspection.is_ca(new)
        and inspection.chains_to_root(new, [root], (), now)
    )


def lists_unknown_ca(trust: PartnerTrust, offered: Authorities | None) -> bool:
    """Return whether a site with external CAs has one that only pairing again can admit."""
    if offered is None or not trust.is_external:
        return False
    return not {*map(inspection.authority_hash, _offered_roots(offered))} <= {*root_hashes(trust)}


def identify(
    trust: PartnerTrust, certificate: x509.Certificate, node: Introduction, now: float
) -> ForeignNode:
    """Verify that *certificate* is that of a node of the partner. Raises SiteRefusedError.

    The messages are shown at both sites, so they do not say "this" and "the other".
    """
    intermediates = load_chain(node.chain)[1:_MAX_CHAIN_LENGTH]
    roots, node_id = roots_of(trust), inspection.node_name(certificate)
    what = f"the certificate of node {printable(node_id or 'without an id')} is not accepted"
    not_before, not_after = inspection.validity(certificate)
    root = _find_root(certificate, roots, intermediates, now)
    if root is None or not not_before <= now < not_after:
        if not _find_root(certificate, roots, intermediates, now if root else node.time):
            raise SiteRefusedError(
                what,
                why="no CA of the paired site has signed it",
                remedy="check the site's address; if the site was rebuilt or has a new external CA, pair again with `novacron site add NAME --again`",
            )
        if abs(offset := node.time - now) >= NOTABLE_OFFSET_SECONDS:
            raise SiteRefusedError(
                what,
                why=f"the clocks of the sites differ by {abs(offset):.0f} s: that node's shows {format_time(node.time)}, and its partner's {format_time(now)}",
                remedy="synchronise the clocks of both sites (timedatectl)",
            )
        raise SiteRefusedError(
            what,
            why=f"it is valid from {format_time(not_before)} to {format_time(not_after)}",
            remedy="run `novacron certificate show` on that node",
        )
    if node_id is None:
        raise SiteRefusedError(what, why="it names no node")
    serials = (f"{certificate.serial_number:x}", *lineage.inherited_serials(certificate))
    if len(serials[0]) > MAX_SERIAL_DIGITS:
        raise SiteRefusedError(what, why="its serial number is too long to be revoked")
    found = ForeignNode(node_id, serials, inspection.authority_hash(root))
    if why := why_distrusted(found, trust, [found.root_hash]):
        raise SiteRefusedError(what, why=why, remedy="see the runbook certificate-revoked")
    return found


def why_distrusted(node: ForeignNode, trust: PartnerTrust, hashes: Collection[str]) -> str:
    """Return why a node that was accepted no longer is, given the :func:`root_hashes`, or ""."""
    if not set(node.serials).isdisjoint(trust.revoked):
        return "its own cluster has revoked it"
    return "" if node.root_hash in hashes else "its own cluster has retired the CA that signed it"


def _find_root(
    certificate: x509.Certificate,
    roots: Sequence[x509.Certificate],
    intermediates: Sequence[x509.Certificate],
    now: float,
) -> x509.Certificate | None:
    # Directly first: during a rotation a handover also leads to the CA that is about to retire.
    for through in ((), intermediates):
        for root in roots:
            if inspection.chains_to_root(certificate, [root], through, now):
                return root
    return None
