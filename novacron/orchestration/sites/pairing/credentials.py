"""What this node shows another site: the certificate that it has in its own cluster."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Final

import trio
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import PAST_AUTHORITIES, PastAuthorities
from novacron.orchestration.sites.pairing.errors import SiteRefusedError
from novacron.orchestration.sites.pairing.messages import MAX_BUNDLES, MAX_ROOTS, Authorities
from novacron.pacing import clock
from novacron.record import Record
from novacron.security.errors import CertificateError
from novacron.security.pki import inspection, trust_bundle
from novacron.security.pki.certificates import Certificates
from novacron.security.pki.material import Material

_PSS: Final = padding.PSS(padding.MGF1(hashes.SHA256()), padding.PSS.DIGEST_LENGTH)


class NodeKey(Record):
    """One state of the node's certificate files."""

    digest: str
    chain: str
    key: PrivateKeyTypes
    authorities: Authorities
    server_context: ssl.SSLContext
    client_context: ssl.SSLContext


class Credentials:
    """*is_external* says that the certificates come from a CA outside NovaCron."""

    def __init__(
        self,
        certificates: Certificates,
        cluster: ClusterRecords,
        rejection_reason: Callable[[], str],
        *,
        is_external: bool,
    ) -> None:
        self._certificates = certificates
        self._cluster = cluster
        self._rejection_reason = rejection_reason
        self._is_external = is_external
        self._loaded: NodeKey | None = None
        self.now: Callable[[], float] = clock.wall

    @property
    def root_hashes(self) -> tuple[str, ...]:
        return self._certificates.authority_hashes()

    def check_not_revoked(self) -> None:
        """Raise SiteRefusedError if this node knows that its own cluster has shut it out."""
        revocation = self._certificates.revocations.find(self._certificates.material.serial)
        if why := (f"its certificate {revocation}" if revocation else self._rejection_reason()):
            raise SiteRefusedError("the node's own cluster has shut it out", why=why)

    async def current(self) -> NodeKey:
        """Return the key and certificate in use. Raises CertificateError."""
        material, loaded = self._certificates.material, self._loaded
        if loaded is None or loaded.digest != material.digest:
            loaded = await trio.to_thread.run_sync(_load, material, self._is_external)
            self._loaded = loaded
        return loaded

    async def authorities(self) -> Authorities:
        """Return this cluster's CAs, with the lists that lead there from those it had before."""
        current = (await self.current()).authorities
        past = self._cluster.view(PAST_AUTHORITIES)
        bundles = (*(past[key].bundle for key in sorted(past, key=int)), *current.bundles)
        return current.model_copy(update={"bundles": tuple(dict.fromkeys(bundles))[-MAX_BUNDLES:]})

    def revocations_after(self, number: int) -> str:
        """Return this cluster's revocation list if it is newer than *number*."""
        listed = self._certificates.revocations.current
        return listed.pem.decode() if listed.number > number else ""

    def remember_authorities(self) -> None:
        """Record the list that ended a rotation: the next is not signed by the CA that it retired."""
        bundle, past = self._certificates.material.bundle, self._cluster.view(PAST_AUTHORITIES)
        if bundle is None or bundle.stage != trust_bundle.SETTLED:
            return
        if bundle.number > max(map(int, past), default=0):
            record = PastAuthorities(bundle=bundle.block().decode())
            self._cluster.publish(PAST_AUTHORITIES, str(bundle.number), lambda _: record)
        for key in sorted(past, key=int)[: 1 - MAX_BUNDLES]:
            self._cluster.publish(PAST_AUTHORITIES, key, lambda _: None)


def _load(material: Material, is_external: bool) -> NodeKey:
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.num_tickets = 0
    # The handshake that follows TLS verifies both ends, with CAs that TLS could not know yet.
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    server.minimum_version = client.minimum_version = ssl.TLSVersion.TLSv1_3
    where = str(material.private_key)
    try:
        server.load_cert_chain(material.certificate, material.private_key, password=lambda: "")
        key = inspection.load_private_key(material.private_key.read_bytes(), where, "")
    except OSError as exc:
        raise CertificateError(f"cannot load the key {where}", why=str(exc)) from exc
    roots = inspection.load_certificates(material.trusted[0], str(material.authority))
    chain = inspection.load_certificates(material.trusted[1], str(material.certificate))
    inspection.check_key(chain[0], key, where, "")
    if len(roots) > MAX_ROOTS:
        raise CertificateError(
            "cannot pair with another site",
            why=f"this cluster trusts {len(roots)} CAs, and the limit is {MAX_ROOTS}",
            key="security.ca_certificate",
        )
    authorities = Authorities(
        roots=tuple(inspection.as_pem(root).decode() for root in roots),
        number=material.roots_number,
        is_external=is_external,
        bundles=(material.bundle.block().decode(),) if material.bundle else (),
    )
    # Encoded anew, since an operator's file may also hold the key.
    pem = b"".join(map(inspection.as_pem, chain)).decode()
    return NodeKey(material.digest, pem, key, authorities, server, client)


def sign(key: PrivateKeyTypes, text: bytes) -> bytes:
    """Sign with a node's key, which an external CA may have certified in another type than ECDSA."""
    if isinstance(key, rsa.RSAPrivateKey):
        return key.sign(text, _PSS, hashes.SHA256())
    if isinstance(key, ed25519.Ed25519PrivateKey):
        return key.sign(text)
    return inspection.sign(key, text)


def is_signed_by(certificate: x509.Certificate, text: bytes, signature: bytes) -> bool:
    key = certificate.public_key()
    try:
        if isinstance(key, rsa.RSAPublicKey):
            key.verify(signature, text, _PSS, hashes.SHA256())
        elif isinstance(key, ed25519.Ed25519PublicKey):
            key.verify(signature, text)
        elif isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(signature, text, ec.ECDSA(hashes.SHA256()))
        else:
            return False
    except (InvalidSignature, ValueError):
        return False
    return True
