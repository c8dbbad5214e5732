"""Creating and validating certificate signing requests (CSRs; PKCS #10, RFC 2986).

A CSR supplies only the proof of possession, node id and host names; the CA decides the rest.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes

from novacron.environment.identity import UUID
from novacron.record import Record
from novacron.security.errors import RequestRefusedError
from novacron.security.pki.inspection import (
    NODE_URI,
    X509_ERRORS,
    build_san_extension,
    key_hash,
    node_subject_name,
)
from novacron.security.pki.names import MAX_NAMES

MAX_CSR_BYTES = 16 * 1024  # a CSR with sixteen names is about 1 KiB
_HOST = re.compile(
    r"(?=.{1,253}$)(?:[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9])?\.)*[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9])?"
)
"""An RFC 1123 host name, plus underscores, which occur in practice. No wildcards."""


class Csr(Record):
    """A CSR validated by :func:`check_csr`."""

    node_id: str
    names: tuple[str, ...]
    key: EllipticCurvePublicKey
    key_hash: str


def create_csr(key: CertificateIssuerPrivateKeyTypes, node_id: str, names: Sequence[str]) -> bytes:
    """Create a PEM CSR for a node, signed with *key*."""
    return (
        x509.CertificateSigningRequestBuilder()
        .subject_name(node_subject_name(node_id))
        .add_extension(build_san_extension([NODE_URI + node_id], names[:MAX_NAMES]), critical=False)
        .sign(key, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
    )


def check_csr(data: bytes) -> Csr:
    """Parse and validate a PEM CSR.

    Only ECDSA P-256 and P-384 keys are accepted. Every TLS library supports them, and Ed25519 or
    RSA would only add algorithms that the cluster depends on.

    Raises:
      RequestRefusedError: The CSR is malformed or badly signed, or does not name exactly one node
        and at most sixteen hosts.
    """
    if len(data) > MAX_CSR_BYTES:
        raise csr_rejected_error(f"the CSR is larger than {MAX_CSR_BYTES} bytes")
    try:
        request = x509.load_pem_x509_csr(data)
        key = request.public_key()
        signed = request.is_signature_valid
    except X509_ERRORS as exc:
        raise csr_rejected_error("not a valid PEM CSR") from exc
    if not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name not in (
        "secp256r1",
        "secp384r1",
    ):
        raise csr_rejected_error("the key must be ECDSA P-256 or P-384")
    if not signed:
        raise csr_rejected_error("the CSR signature does not match its public key")
    try:
        alternatives = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except X509_ERRORS as exc:
        raise csr_rejected_error("the CSR has no subject alternative names") from exc
    uris: list[str] = []
    names: list[str] = []
    for name in alternatives:
        if isinstance(name, x509.UniformResourceIdentifier):
            uris.append(name.value)
        elif isinstance(name, x509.IPAddress) and isinstance(
            name.value, ipaddress.IPv4Address | ipaddress.IPv6Address
        ):
            # Normalize IPv4-mapped addresses, so that each address has one spelling.
            mapped = getattr(name.value, "ipv4_mapped", None)
            names.append(str(mapped or name.value))
        elif isinstance(name, x509.DNSName):
            host = name.value.lower()
            if _is_ip_address(host):
                # As an IP SAN, another spelling would evade the check against other nodes' names.
                raise csr_rejected_error(
                    f"{host[:80]!r} is an IP address, but was requested as a DNS name"
                )
            names.append(host)
        else:
            raise csr_rejected_error("unsupported type of subject alternative name")
    node_id = uris[0].removeprefix(NODE_URI) if len(uris) == 1 else ""
    if not uris or uris[0] == node_id or UUID.fullmatch(node_id) is None:
        raise csr_rejected_error(f"the CSR must have exactly one URI SAN {NODE_URI}<UUID>")
    if len(names) > MAX_NAMES:
        raise csr_rejected_error(
            f"the CSR has {len(names)} host names, but the limit is {MAX_NAMES}"
        )
    for name in names:
        if not _is_ip_address(name) and _HOST.fullmatch(name) is None:
            raise csr_rejected_error(f"invalid host name or IP address {name[:80]!r}")
    return Csr(node_id, tuple(dict.fromkeys(names)), key, key_hash(key))


def _is_ip_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def csr_rejected_error(why: str) -> RequestRefusedError:
    return RequestRefusedError("CSR rejected", why=why)
