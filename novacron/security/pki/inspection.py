"""X.509 for the rest of the package: reading certificates, checking them, keys and signatures.

Importing this module costs 30 ms, so code that every boot runs imports it only where it is needed.

Chain building follows RFC 5280 as far as a closed cluster needs it: signature, basic constraints,
dates. TLS checks the same again during each handshake; this is for the operator's message.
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

from novacron import documents
from novacron.security.errors import CertificateError, ClockSetBackError

AUTHORITY_NAME = "NovaCron authority "
"""Before the cluster's name in the authority's certificate."""
NODE_URI = "urn:novacron:node:"
AUTHORITY_URI = "urn:novacron:authority"
"""In the certificate of the node that holds the authority's key, and in no other."""
_LONGEST_CHAIN = 8
FAULTS: tuple[type[Exception], ...] = (
    ValueError,
    TypeError,
    InvalidSignature,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.ExtensionNotFound,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
"""The library's exceptions for a certificate, request or list that it cannot read or verify. It
parses a field when that is asked for, so any look at a stranger's may raise one."""


def _readable(certificate: x509.Certificate) -> x509.Certificate:
    """Raise one of :data:`FAULTS` now if a field that every caller uses cannot be read."""
    _ = certificate.issuer, certificate.subject, validity(certificate)
    return certificate


def load_der(der: bytes) -> x509.Certificate:
    """The certificate that a peer has shown. Raises one of :data:`FAULTS`."""
    return _readable(x509.load_der_x509_certificate(der))


def validity(certificate: x509.Certificate) -> tuple[float, float]:
    """Its beginning and its end, in seconds since the epoch."""
    return certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()


def load_certificates(data: bytes, where: str, key: str = "") -> list[x509.Certificate]:
    """Every certificate in the PEM text *data*, in order.

    Raises:
      CertificateError: there is none, or one of them is damaged.
    """
    try:
        # The library raises ValueError if there is none.
        return [_readable(each) for each in x509.load_pem_x509_certificates(data)]
    except FAULTS as exc:
        raise CertificateError(
            f"cannot read the certificate {where}",
            why="it is not valid PEM" if data.strip() else "the file is empty",
            remedy="restore the file, or export the certificate again as PEM",
            key=key,
        ) from exc


def as_pem(certificate: x509.Certificate) -> bytes:
    """*certificate*, and nothing else that stood beside it where it was read."""
    return certificate.public_bytes(Encoding.PEM)


def load_private_key(data: bytes, where: str, key: str) -> PrivateKeyTypes:
    """The private key in the PEM text *data*.

    Raises:
      CertificateError: there is none, it is damaged, or it needs a pass phrase.
    """
    try:
        return serialization.load_pem_private_key(data, None)
    except TypeError:
        why, remedy = "it is protected by a pass phrase", "store it without one, with mode 0600"
    except (ValueError, UnsupportedAlgorithm):
        why, remedy = "it is not a valid PEM private key", "restore it from where it was made"
    # Raised here, not above: the library's exception could quote the key.
    raise CertificateError(f"cannot read the private key {where}", why=why, remedy=remedy, key=key)


def key_hash(key: PublicKeyTypes) -> str:
    """SHA-256 of the public *key* (SubjectPublicKeyInfo, DER) in hexadecimal, by which an authority
    is known: unlike that of its certificate, it stays when the certificate is renewed (RFC 7469)."""
    data = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(data).hexdigest()


def authority_hash(certificate: x509.Certificate | None) -> str:
    """The :func:`key_hash` of an authority's certificate; empty for None."""
    return "" if certificate is None else key_hash(certificate.public_key())


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def private_bytes(key: ec.EllipticCurvePrivateKey, encoding: Encoding = Encoding.PEM) -> bytes:
    return key.private_bytes(encoding, PrivateFormat.PKCS8, NoEncryption())


def sign(key: PrivateKeyTypes, text: bytes) -> bytes:
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise CertificateError("cannot sign with the node's key", why="it is no ECDSA key")
    return key.sign(text, ec.ECDSA(hashes.SHA256()))


def has_signed(certificate: x509.Certificate, text: bytes, signature: bytes) -> bool:
    """Whether :func:`sign` made *signature* of *text* with the key of *certificate*."""
    key = certificate.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey):
        return False
    try:
        key.verify(signature, text, ec.ECDSA(hashes.SHA256()))
    except FAULTS:
        return False
    return True


def node_subject(node_id: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, f"NovaCron node {node_id}")])


def alternative_names(uris: Sequence[str], hosts: Sequence[str]) -> x509.SubjectAlternativeName:
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri) for uri in uris]
    for host in hosts:
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host))
    return x509.SubjectAlternativeName(names)


def _names(certificate: x509.Certificate, *kinds: type[x509.GeneralName]) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except FAULTS:
        return []
    return [str(name.value) for kind in kinds for name in names if isinstance(name, kind)]


def holds_authority(certificate: x509.Certificate) -> bool:
    """Whether it names the node that holds the authority's key."""
    return AUTHORITY_URI in _names(certificate, x509.UniformResourceIdentifier)


def node_name(certificate: x509.Certificate) -> str | None:
    """The node id in the certificate's ``urn:novacron:node:`` name."""
    uris = _names(certificate, x509.UniformResourceIdentifier)
    ids = [uri.removeprefix(NODE_URI) for uri in uris if uri.startswith(NODE_URI)]
    # Two node names in one certificate would let it be whichever suits.
    return ids[0] if len(ids) == 1 else None


def host_names(certificate: x509.Certificate) -> list[str]:
    """DNS names and addresses in the certificate."""
    return _names(certificate, x509.DNSName, x509.IPAddress)


def check_dates(certificate: x509.Certificate, where: str, key: str, now: float) -> None:
    """
    Raises:
      CertificateError: it has expired.
      ClockSetBackError: it is not valid yet.
    """
    not_before, not_after = validity(certificate)
    if now < not_before:
        raise ClockSetBackError(
            f"cannot use {where}",
            why=f"it is not valid before {documents.to_text(not_before)}, and this machine's clock "
            f"says {documents.to_text(now)}",
            remedy="set the clock (timedatectl), or replace the certificate if the clock is right; "
            "see the runbook clock-set-back",
            key=key,
        )
    if now >= not_after:
        raise CertificateError(
            f"cannot use {where}",
            why=f"it expired at {documents.to_text(not_after)}, and this machine's clock says "
            f"{documents.to_text(now)}",
            remedy="have it renewed by whoever issued it, or set the clock (timedatectl) if that is "
            "wrong; see the runbook expired-certificate",
            key=key,
        )


def check_key(
    certificate: x509.Certificate, private_key: PrivateKeyTypes, where: str, key: str
) -> None:
    """Raises CertificateError if *private_key* is not the one the certificate was issued for."""
    if key_hash(private_key.public_key()) != key_hash(certificate.public_key()):
        raise CertificateError(
            f"cannot use {where}",
            why="the private key does not match the certificate",
            remedy="use the key the certificate was requested with",
            key=key,
        )


def check_purposes(chain: Sequence[x509.Certificate], where: str, key: str) -> None:
    """Hold the certificate, and the intermediate ones behind it, against what TLS asks of a node, which
    calls others and is called. The peers would refuse it at every handshake, and say little.

    Raises:
      CertificateError: it is not for both.
    """
    usages = {
        "serverAuth": x509.oid.ExtendedKeyUsageOID.SERVER_AUTH,
        "clientAuth": x509.oid.ExtendedKeyUsageOID.CLIENT_AUTH,
    }
    for certificate in chain:
        try:
            allowed = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        except x509.ExtensionNotFound:
            continue  # for everything
        missing = [name for name, usage in usages.items() if usage not in allowed]
        if missing:
            whose = "it" if certificate is chain[0] else "an intermediate certificate in it"
            raise CertificateError(
                f"cannot use {where}",
                why=f"{whose} has an extended key usage without {' and '.join(missing)}, and a node "
                "both calls others and is called",
                remedy="have one issued with the extended key usages serverAuth and clientAuth",
                key=key,
            )


def check_name(certificate: x509.Certificate, node_id: str, where: str, key: str) -> None:
    """Raises CertificateError if it names another node, or none."""
    name = node_name(certificate)
    if name and not node_id:
        raise CertificateError(
            f"cannot use {where}",
            why=f"it names node {name}, and this node would make an id of its own at its first boot",
            remedy=f"set system.node_id to {name}",
            key="system.node_id",
        )
    if name != node_id:
        raise CertificateError(
            f"cannot use {where}",
            why=f"it names node {name}, and this is node {node_id}"
            if name
            else f"it has no name {NODE_URI}<id>",
            remedy=f"have one issued with the URI name {NODE_URI}{node_id}",
            key=key,
        )


def authority_name(certificate: x509.Certificate) -> str:
    """The authority's name for people: the cluster's name, or the id of the node that made it."""
    names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    text = names[0].value if names else ""
    return (text if isinstance(text, str) else "").removeprefix(AUTHORITY_NAME)


def is_authority(certificate: x509.Certificate) -> bool:
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except FAULTS:
        return False
    return constraints.ca


def issued_by(
    certificate: x509.Certificate,
    roots: Sequence[x509.Certificate],
    intermediates: Sequence[x509.Certificate],
    now: float,
) -> bool:
    """Whether a chain of valid signatures leads from *certificate* to one of *roots*."""
    return issuer_of(certificate, roots, intermediates, now) is not None


def issuer_of(
    certificate: x509.Certificate,
    roots: Sequence[x509.Certificate],
    intermediates: Sequence[x509.Certificate],
    now: float,
) -> x509.Certificate | None:
    """The issuer of *certificate*, if a chain of valid signatures leads from there to one of
    *roots*; None where none does."""
    current, issuer = certificate, None
    for _ in range(_LONGEST_CHAIN):
        for candidate in (*roots, *intermediates):
            if candidate.subject != current.issuer or not is_authority(candidate):
                continue
            not_before, not_after = validity(candidate)
            if not not_before <= now < not_after:
                continue
            try:
                current.verify_directly_issued_by(candidate)
            except FAULTS:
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
    """Whether it has the form of one authority's key certified by the one before it: both have the
    same name (RFC 5280 calls it self-issued, RFC 4210 "new with old")."""
    return certificate.subject == certificate.issuer and is_authority(certificate)


def check_chain(
    chain: Sequence[x509.Certificate],
    roots: Sequence[x509.Certificate],
    where: str,
    key: str,
    now: float,
) -> None:
    """Raises CertificateError if no signature leads from ``chain[0]`` to one of *roots*."""
    if not issued_by(chain[0], roots, chain[1:], now):
        raise CertificateError(
            f"cannot use {where}",
            why="it was not signed by the certificate authority this node trusts",
            remedy="use certificate and authority that belong together, with every intermediate "
            "certificate in the certificate file",
            key=key,
        )
