"""X.509 primitives: parsing and validating certificates, keys and signatures.

Importing this module takes 30 ms, so code on the boot path imports it lazily.

Path validation covers the parts of RFC 5280 that a closed cluster needs: signatures, basic
constraints and validity. TLS repeats these checks in each handshake; these give better messages.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Sequence

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes, PublicKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from novacron.files import documents
from novacron.security.errors import CertificateError, ClockSetBackError

CA_NAME_PREFIX = "NovaCron authority "  # precedes the cluster name in the CA's common name
NODE_URI = "urn:novacron:node:"
AUTHORITY_URI = "urn:novacron:authority"  # a URI SAN only of nodes that hold the CA key
REVOKED_WITH_URI = "urn:novacron:revoked-with:"  # precedes a serial; see lineage.py
_MAX_CHAIN_LENGTH = 8
X509_ERRORS: tuple[type[Exception], ...] = (
    ValueError,
    TypeError,
    InvalidSignature,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.ExtensionNotFound,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
"""Raised for an invalid certificate, CSR or CRL. Parsing is lazy, so any field access can raise."""


def _parse_eagerly(certificate: x509.Certificate) -> x509.Certificate:
    """Parse the commonly used fields now, so that a malformed certificate fails early."""
    _ = certificate.issuer, certificate.subject, validity(certificate)
    return certificate


def load_der(der: bytes) -> x509.Certificate:
    """Parse a DER certificate. Raises one of :data:`X509_ERRORS`."""
    return _parse_eagerly(x509.load_der_x509_certificate(der))


def validity(certificate: x509.Certificate) -> tuple[float, float]:
    """Return a certificate's notBefore and notAfter, in seconds since the epoch."""
    return certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()


def load_certificates(data: bytes, where: str, key: str = "") -> list[x509.Certificate]:
    """Parse all certificates in PEM *data*. Raises CertificateError if none or corrupt."""
    try:
        # The library raises ValueError if there is none.
        return [_parse_eagerly(each) for each in x509.load_pem_x509_certificates(data)]
    except X509_ERRORS as exc:
        raise CertificateError(
            f"cannot read the certificate {where}",
            why="invalid PEM" if data.strip() else "the file is empty",
            remedy="restore the file, or export the certificate again as PEM",
            key=key,
        ) from exc


def as_pem(certificate: x509.Certificate) -> bytes:
    """Encode a certificate as PEM."""
    return certificate.public_bytes(Encoding.PEM)


def load_private_key(data: bytes, where: str, key: str) -> PrivateKeyTypes:
    """Parse a PEM private key. Raises CertificateError if missing, corrupt or encrypted."""
    try:
        return serialization.load_pem_private_key(data, None)
    except TypeError:
        why, remedy = "the key is passphrase-protected", "store it unencrypted, with mode 0600"
    except (ValueError, UnsupportedAlgorithm):
        why, remedy = "not a valid PEM private key", "restore the original key file"
    # Raised here, not above: the library's exception could quote the key.
    raise CertificateError(f"cannot read the private key {where}", why=why, remedy=remedy, key=key)


def key_hash(key: PublicKeyTypes) -> str:
    """Return the hex SHA-256 of a public key's DER SubjectPublicKeyInfo.

    This identifies a CA: unlike a certificate fingerprint, it survives renewal (RFC 7469).
    """
    data = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(data).hexdigest()


def authority_hash(certificate: x509.Certificate | None) -> str:
    """Return the :func:`key_hash` of a CA certificate, or "" for None."""
    return "" if certificate is None else key_hash(certificate.public_key())


def generate_p256_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def serialize_private_key(
    key: ec.EllipticCurvePrivateKey, encoding: Encoding = Encoding.PEM
) -> bytes:
    return key.private_bytes(encoding, PrivateFormat.PKCS8, NoEncryption())


def sign(key: PrivateKeyTypes, text: bytes) -> bytes:
    """Sign *text* with ECDSA-SHA256, or raise CertificateError for another key type."""
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise CertificateError("cannot sign with the node's key", why="not an ECDSA key")
    return key.sign(text, ec.ECDSA(hashes.SHA256()))


def is_valid_signature(certificate: x509.Certificate, text: bytes, signature: bytes) -> bool:
    """Return whether *signature* over *text* verifies with the certificate's ECDSA key."""
    key = certificate.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey):
        return False
    try:
        key.verify(signature, text, ec.ECDSA(hashes.SHA256()))
    except X509_ERRORS:
        return False
    return True


def node_subject_name(node_id: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, f"NovaCron node {node_id}")])


def build_san_extension(uris: Sequence[str], hosts: Sequence[str]) -> x509.SubjectAlternativeName:
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri) for uri in uris]
    for host in hosts:
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host))
    return x509.SubjectAlternativeName(names)


def _subject_alt_names(certificate: x509.Certificate, *kinds: type[x509.GeneralName]) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except X509_ERRORS:
        return []
    return [str(name.value) for kind in kinds for name in names if isinstance(name, kind)]


def is_ca_holder(certificate: x509.Certificate) -> bool:
    """Return whether the certificate marks its node as a holder of the CA key."""
    return AUTHORITY_URI in _subject_alt_names(certificate, x509.UniformResourceIdentifier)


def revoked_with(certificate: x509.Certificate) -> list[str]:
    """Return the other serials whose revocation the certificate declares to apply to it."""
    uris = _subject_alt_names(certificate, x509.UniformResourceIdentifier)
    return [uri.removeprefix(REVOKED_WITH_URI) for uri in uris if uri.startswith(REVOKED_WITH_URI)]


def node_name(certificate: x509.Certificate) -> str | None:
    """Return the node id from the certificate's ``urn:novacron:node:`` URI SAN, or None."""
    uris = _subject_alt_names(certificate, x509.UniformResourceIdentifier)
    ids = [uri.removeprefix(NODE_URI) for uri in uris if uri.startswith(NODE_URI)]
    # Two node ids would let the holder impersonate either node.
    return ids[0] if len(ids) == 1 else None


def host_names(certificate: x509.Certificate) -> list[str]:
    """Return the certificate's DNS and IP subject alternative names."""
    return _subject_alt_names(certificate, x509.DNSName, x509.IPAddress)


def check_validity(certificate: x509.Certificate, where: str, key: str, now: float) -> None:
    """Raise CertificateError if the certificate has expired, ClockSetBackError if not yet valid."""
    not_before, not_after = validity(certificate)
    if now < not_before:
        raise ClockSetBackError(
            f"cannot use {where}",
            why=f"the certificate is not valid before {documents.format_time(not_before)}, but the host time is {documents.format_time(now)}",
            remedy="set the clock (timedatectl), or replace the certificate if the clock is right; "
            "see the runbook clock-set-back",
            key=key,
        )
    if now >= not_after:
        raise CertificateError(
            f"cannot use {where}",
            why=f"the certificate expired at {documents.format_time(not_after)}; the host time is {documents.format_time(now)}",
            remedy="ask the issuer to renew the certificate, or set the clock (timedatectl) if it is wrong; see the runbook expired-certificate",
            key=key,
        )


def check_key(
    certificate: x509.Certificate, private_key: PrivateKeyTypes, where: str, key: str
) -> None:
    """Raise CertificateError if *private_key* does not match the certificate."""
    if key_hash(private_key.public_key()) != key_hash(certificate.public_key()):
        raise CertificateError(
            f"cannot use {where}",
            why="the private key does not match the certificate",
            remedy="use the key the certificate was requested with",
            key=key,
        )


def check_extended_key_usage(chain: Sequence[x509.Certificate], where: str, key: str) -> None:
    """Raise CertificateError unless the whole chain permits both serverAuth and clientAuth.

    Otherwise peers would fail every handshake with an unhelpful error.
    """
    usages = {
        "serverAuth": x509.oid.ExtendedKeyUsageOID.SERVER_AUTH,
        "clientAuth": x509.oid.ExtendedKeyUsageOID.CLIENT_AUTH,
    }
    for certificate in chain:
        try:
            allowed = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        except x509.ExtensionNotFound:
            continue  # unrestricted
        missing = [name for name, usage in usages.items() if usage not in allowed]
        if missing:
            whose = "the certificate" if certificate is chain[0] else "an intermediate certificate"
            raise CertificateError(
                f"cannot use {where}",
                why=f"{whose} lacks the extended key usage {' and '.join(missing)}; a node is both a TLS client and a server",
                remedy="request a certificate with the extended key usages serverAuth and clientAuth",
                key=key,
            )


def check_name(certificate: x509.Certificate, node_id: str, where: str, key: str) -> None:
    """Raise CertificateError unless the certificate was issued to *node_id*."""
    name = node_name(certificate)
    if name and not node_id:
        raise CertificateError(
            f"cannot use {where}",
            why=f"the certificate is for node {name}, but this node would generate its own id at first boot",
            remedy=f"set system.node_id to {name}",
            key="system.node_id",
        )
    if name != node_id:
        raise CertificateError(
            f"cannot use {where}",
            why=f"the certificate is for node {name}, but this is node {node_id}"
            if name
            else f"the certificate has no URI SAN {NODE_URI}<id>",
            remedy=f"request a certificate with the URI SAN {NODE_URI}{node_id}",
            key=key,
        )


def authority_name(certificate: x509.Certificate) -> str:
    """Return the CA's display name: the cluster name, or the id of the node that created it."""
    names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    text = names[0].value if names else ""
    return (text if isinstance(text, str) else "").removeprefix(CA_NAME_PREFIX)


def is_ca(certificate: x509.Certificate) -> bool:
    """Return whether the certificate's basic constraints mark it as a CA."""
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except X509_ERRORS:
        return False
    return constraints.ca


def chains_to_root(
    certificate: x509.Certificate,
    roots: Sequence[x509.Certificate],
    intermediates: Sequence[x509.Certificate],
    now: float,
) -> bool:
    """Return whether *certificate* has a valid chain to one of *roots*."""
    return find_issuer(certificate, roots, intermediates, now) is not None


def find_issuer(
    certificate: x509.Certificate,
    roots: Sequence[x509.Certificate],
    intermediates: Sequence[x509.Certificate],
    now: float,
) -> x509.Certificate | None:
    """Return the direct issuer of *certificate* if it chains to one of *roots*, else None."""
    current, issuer = certificate, None
    for _ in range(_MAX_CHAIN_LENGTH):
        for candidate in (*roots, *intermediates):
            if candidate.subject != current.issuer or not is_ca(candidate):
                continue
            not_before, not_after = validity(candidate)
            if not not_before <= now < not_after:
                continue
            try:
                current.verify_directly_issued_by(candidate)
            except X509_ERRORS:
                continue
            issuer = issuer or candidate
            if candidate in roots:
                return issuer
            current = candidate
            break
        else:
            return None
    return None


def is_handover(certificate: x509.Certificate) -> bool:
    """Return whether this is a self-issued CA certificate, as used to cross-sign a new CA key.

    RFC 4210 calls such a handover certificate "new with old".
    """
    return certificate.subject == certificate.issuer and is_ca(certificate)


def check_chain(
    chain: Sequence[x509.Certificate],
    roots: Sequence[x509.Certificate],
    where: str,
    key: str,
    now: float,
) -> None:
    """Raise CertificateError unless ``chain[0]`` chains to one of *roots*."""
    if not chains_to_root(chain[0], roots, chain[1:], now):
        raise CertificateError(
            f"cannot use {where}",
            why="the certificate is not signed by a trusted CA",
            remedy="use a matching certificate and CA, and include all intermediate certificates in the certificate file",
            key=key,
        )
