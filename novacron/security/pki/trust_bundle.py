"""The trust bundle: the signed list of trusted CAs, present from the first CA rotation on.

It follows the certificates in ``pki/ca.pem`` as a PEM block that TLS libraries ignore, so both are
replaced atomically. Its number only increases. Every key trusted before or after the change signs
it, and a node accepts it only if all its current roots have signed. Once a node trusts the new key
too, a stolen old key cannot change what it trusts.

Reading it does not need X.509, which keeps that import off the boot path.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from novacron.files.documents import canonical_json, format_time
from novacron.record import Record
from novacron.security.errors import CertificateError, TrustBundleError

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey

BEGUN: Final = "begun"  # both CAs are trusted; the old one issues
ISSUING: Final = "issuing"  # both CAs are trusted; the new one issues
SETTLED: Final = "settled"  # only one CA is trusted
STAGES: Final = (BEGUN, ISSUING, SETTLED)

MAX_BUNDLE_BYTES: Final = 64 * 1024  # two roots and a handover take about 4 KiB
MAX_FORMER_CAS: Final = 32
_BEGIN: Final = b"-----BEGIN NOVACRON ROOTS-----\n"
_END: Final = b"-----END NOVACRON ROOTS-----\n"
_SIGNATURE_CONTEXT: Final = b"novacron: the authorities that a cluster trusts\0"
"""Domain separation prefix for the signed bytes."""


class TrustBundle(Record):
    number: int
    stage: str
    made: float  # seconds since the epoch
    cluster: str
    """The first CA's key hash: the permanent cluster id, used to tag databases and cache keys."""
    roots: tuple[str, ...]
    """PEM certificates, the issuer first."""
    handover: str = ""
    """The current CA cross-signed by the previous one (PEM), for peers that lack the new root."""
    handover_ends: float = 0.0
    former: tuple[str, ...] = ()
    """The key hashes of retired CAs, oldest first."""
    signatures: Mapping[str, str] = {}
    """Base64 ECDSA-SHA256 signatures, by the signer's key hash."""

    def retired_cas(self) -> frozenset[str]:
        """Return the key hashes of retired CAs in ledger form, where the first CA may be ""."""
        return frozenset((*self.former, *([""] if self.cluster in self.former else [])))

    def chain(self, now: float) -> str:
        """Return the PEM handover certificate to append to new certificates, or "" once expired."""
        return self.handover if now < self.handover_ends else ""

    def signed_text(self) -> bytes:
        """Return the bytes that the bundle's signatures cover."""
        body = self._asdict()
        del body["signatures"]
        return _SIGNATURE_CONTEXT + canonical_json(body)

    def signed(self, keys: Mapping[str, EllipticCurvePrivateKey]) -> TrustBundle:
        """Return a copy of the bundle signed by each of *keys*."""
        from novacron.security.pki.inspection import sign

        text = self.signed_text()
        signatures = {
            hash: base64.b64encode(sign(key, text)).decode() for hash, key in keys.items()
        }
        return self._replace(signatures=signatures)

    def block(self) -> bytes:
        """Encode the bundle as the PEM block that peers exchange."""
        return _BEGIN + base64.encodebytes(canonical_json(self._asdict())) + _END

    def pem(self) -> bytes:
        """Return the content of ``pki/ca.pem``: the CA certificates and the bundle."""
        return "".join(self.roots).encode() + self.block()


def read(data: bytes, where: str = "the trust bundle") -> TrustBundle | None:
    """Parse the trust bundle in *data*, if any, without verifying it. Raises TrustBundleError."""
    if b"NOVACRON ROOTS" not in data:
        return None
    text, end, _ = data.partition(_BEGIN)[2].partition(_END)
    if not end:
        raise _bundle_rejected_error(where, "the bundle is truncated")
    try:
        body = json.loads(base64.b64decode(text.replace(b"\n", b""), validate=True))
        return _bundle_from_json(body)
    except (ValueError, TypeError, KeyError, RecursionError):
        # Raise outside the handler: the decoder's exception holds the whole bundle.
        pass
    raise _bundle_rejected_error(where, "the bundle is corrupt")


def _bundle_from_json(body: Any) -> TrustBundle:
    if type(body) is not dict or body.keys() != set(TrustBundle._fields):
        raise ValueError
    # No type coercion: the signature covers these exact values.
    if not (
        type(body["roots"]) is type(body["former"]) is list and type(body["signatures"]) is dict
    ):
        raise ValueError
    found = TrustBundle(**{**body, "roots": tuple(body["roots"]), "former": tuple(body["former"])})
    texts = (found.cluster, found.handover, *found.roots, *found.former, *found.signatures)
    numbers = (found.made, found.handover_ends)
    if (
        type(found.number) is not int
        or not 0 < found.number < 2**63
        or found.stage not in STAGES
        or not all(type(text) is str for text in (*texts, *found.signatures.values()))
        or not all(type(number) in (int, float) for number in numbers)
        or len(found.roots) != (1 if found.stage == SETTLED else 2)
        or len(found.former) > MAX_FORMER_CAS
        or len(found.signatures) > 4
    ):
        raise ValueError
    return found


def check(data: bytes, trusted: Sequence[x509.Certificate], now: float) -> TrustBundle:
    """Parse a trust bundle and verify that every CA in *trusted* has signed it.

    Raises TrustBundleError if it is corrupt, lacks a signature, or lists a non-CA certificate.
    """
    where = "the received trust bundle"
    if len(data) > MAX_BUNDLE_BYTES:
        raise _bundle_rejected_error(where, "the bundle is too large")
    found = read(data, where)
    if found is None:
        raise _bundle_rejected_error(where, "the data contains no bundle")
    from novacron.security.pki.inspection import key_hash

    for root in trusted:
        hash = key_hash(root.public_key())
        if not _is_bundle_signed_by(found, hash, root):
            raise _bundle_rejected_error(
                where, f"the signature of the trusted CA {hash[:16]}… is missing or invalid"
            )
    _validate_bundle_certificates(found, now, lambda why: _bundle_rejected_error(where, why))
    return found


def _is_bundle_signed_by(found: TrustBundle, hash: str, root: x509.Certificate) -> bool:
    from novacron.security.pki.inspection import is_valid_signature

    try:
        signature = base64.b64decode(found.signatures[hash], validate=True)
        return is_valid_signature(root, found.signed_text(), signature)
    except (KeyError, ValueError):
        return False


def _validate_bundle_certificates(
    found: TrustBundle, now: float, make_error: Callable[[str], TrustBundleError]
) -> None:
    from novacron.security.pki import inspection

    texts = (*found.roots, found.handover) if found.handover else found.roots
    try:
        listed = [inspection.load_certificates(pem.encode(), "it") for pem in texts]
    except CertificateError as exc:
        raise make_error("a certificate in the bundle is corrupt") from exc
    roots = listed[: len(found.roots)]
    for each in listed:
        # Extra certificates in one entry would be trusted by TLS but never counted.
        if len(each) != 1 or not inspection.is_ca(each[0]):
            raise make_error("a bundle entry is not a single CA certificate")
    names = {inspection.key_hash(root.public_key()) for (root,) in roots}
    if len(names) != len(roots):
        raise make_error("the bundle lists a CA twice")
    for (root,) in roots:
        if not inspection.chains_to_root(root, [root], (), now):
            raise make_error(
                f"a CA certificate in the bundle is not self-signed, or is not valid at the host time {format_time(now)}"
            )


def _bundle_rejected_error(where: str, why: str) -> TrustBundleError:
    return TrustBundleError(
        f"refusing {where}",
        why=why,
        remedy="if the bundle came from a peer, check that node; if it is pki/ca.pem, restore the file from a backup or rejoin",
    )


def own_chain(bundle: TrustBundle | None, now: float) -> bytes:
    """Return the PEM chain that the CA's node presents after its own certificate; often empty.

    While both CAs are trusted it has the old one, which older join tokens pin, and the handover.
    """
    if bundle is None or not (chain := bundle.chain(now)):
        return b""
    return (chain + bundle.roots[1] if bundle.stage == ISSUING else chain).encode()
