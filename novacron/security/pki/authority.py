"""The node's own certificate authority: ECDSA P-256, its key sealed by the keyring.

On a cluster of one it issues this node's certificate, and those of the nodes that join it. An
authority that is kept elsewhere is configured with ``security.ca_certificate``. While its key is
replaced (:mod:`novacron.security.pki.rotation`) there are two keys; the one of the first certificate in
``pki/ca.pem`` issues, so that replacing that file goes over from one to the other.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes

from novacron.data_directory import DataDirectory
from novacron.durable import remove_durably, write_durably
from novacron.security.errors import CertificateError, NotAuthorityError
from novacron.security.keys.keyring import Keyring
from novacron.security.pki import inspection
from novacron.security.pki.inspection import as_pem, authority_hash, key_hash, load_certificates
from novacron.security.pki.trust_bundle import TrustBundle, own_chain
from novacron.security.pki.trust_bundle import read as read_bundle
from novacron.security.storage import disk_errors, held, read_file, write_file

_DAY = 86400.0
_KEY_CONTEXT = b"novacron certificate authority key"
_HASH_DIGITS = 16
"""Digits of a key's hash in its file's name; two authorities of a cluster do not share 64 bits."""


class Authority:
    """``pki/ca.key`` (sealed) and ``pki/ca.pem``. Every method blocks, on disk and on arithmetic.

    The key of a new authority is ``pki/ca-<hash>.key`` until the rotation is over.
    """

    def __init__(self, directory: DataDirectory, keyring: Keyring, days: int) -> None:
        self.key_path = directory.pki / "ca.key"
        self.path = directory.pki / "ca.pem"
        self.lock_path = directory.pki / "ca.lock"
        self._keyring = keyring
        self._days = days

    def ensure(
        self,
        node_id: str,
        now: float,
        renew_before: float,
        backdate: float,
        *,
        force: bool = False,
        name: str = "",
    ) -> bytes:
        """The authority's certificate as PEM, made or renewed if need be; with *force*, also when
        it is not valid yet. A new one is called *name*, or after the node.

        A renewed one has the same key and name, so that what was issued before stays valid. The key
        is written first: a crash after it costs nothing but the certificate, made again here.

        Raises:
          CertificateError: the certificate is there and the key is not, or either is damaged.
          ClockSetBackError: it is not valid yet.
        """
        if data := read_file(self.path):
            current = load_certificates(data, str(self.path), "security.ca_days")[0]
            early = now < current.not_valid_before_utc.timestamp()
            if early and not force:
                inspection.check_dates(current, str(self.path), "security.ca_days", now)
            if not early and current.not_valid_after_utc.timestamp() - now > renew_before:
                return data
            return self._renew(now, backdate)
        if self.key_path.exists():
            key = self.open_key(self.key_path)
        else:
            key = inspection.new_key()
            self.write_key(self.key_path, key)
        subject = [
            x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, "NovaCron"),
            x509.NameAttribute(
                x509.NameOID.COMMON_NAME, inspection.AUTHORITY_NAME + (name or node_id)
            ),
        ]
        made = self.self_signed(key, x509.Name(subject), now, backdate).encode()
        write_file(self.path, made, mode=0o644)
        return made

    def _renew(self, now: float, backdate: float) -> bytes:
        """A new certificate of the present key in place of the one that ends."""
        with held(self.lock_path):
            current, bundle = self.certificate(), self.bundle()
            # Also after the clock went back it must end later, or other nodes would not take it.
            min_end = current.not_valid_after_utc.timestamp() + 1
            early = now < current.not_valid_before_utc.timestamp()
            made = self.self_signed(
                self._open_key(), current.subject, now, backdate, min_end if early else 0.0
            )
            if bundle is None:
                write_file(self.path, made.encode(), mode=0o644)
                return made.encode()
            # What the nodes trust is what the bundle lists: it goes to them as a newer one.
            renewed = bundle._replace(roots=(made, *bundle.roots[1:]), made=now)
            return self.publish(renewed).pem()

    def issue(
        self, node_id: str, names: Sequence[str], days: float, now: float, backdate: float
    ) -> bytes:
        """A fresh key and a certificate for it, as one PEM text: private, not yet on disk. For the
        authority's own node: the certificate says so.

        Args:
          names: DNS names and addresses it is valid for besides its node name.
          backdate: Seconds its validity begins before *now*, so that a peer whose clock is a little
            behind takes it.
        """
        key = inspection.new_key()
        made = self.certify(key.public_key(), node_id, names, days, now, backdate, holder=True)
        return inspection.private_bytes(key) + as_pem(made) + own_chain(self.bundle(), now)

    def certify(
        self,
        key: CertificatePublicKeyTypes,
        node_id: str,
        names: Sequence[str],
        days: float,
        now: float,
        backdate: float,
        *,
        holder: bool = False,
    ) -> x509.Certificate:
        """A certificate for *key*, whose possession the applicant has proven; see :meth:`issue`.

        Args:
          holder: Name it as the node that holds this authority, by which one that joins knows whom
            it may show its token. No request can ask for that name.
        """
        ca = self.certificate()
        end = min(now + days * _DAY, ca.not_valid_after_utc.timestamp())
        usage = x509.oid.ExtendedKeyUsageOID
        uris = [inspection.NODE_URI + node_id, *([inspection.AUTHORITY_URI] if holder else [])]
        builder = (
            x509.CertificateBuilder()
            .issuer_name(ca.subject)
            .subject_name(inspection.node_subject(node_id))
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(signs_certificates=False), critical=True)
            .add_extension(
                x509.ExtendedKeyUsage([usage.SERVER_AUTH, usage.CLIENT_AUTH]), critical=False
            )
            .add_extension(inspection.alternative_names(uris, names), critical=False)
        )
        return _signed(builder, key, self._open_key(), now - backdate, end)

    def certificate(self) -> x509.Certificate:
        """The authority's own certificate.

        Raises:
          NotAuthorityError: this node has none.
          CertificateError: it is damaged.
        """
        return self.certificates()[0]

    def certificates(self) -> list[x509.Certificate]:
        """The certificates of all trusted authorities, the one that issues first. Raises as
        :meth:`certificate`."""
        return load_certificates(self._read(), str(self.path), "security.ca_days")

    def hashes(self) -> list[str]:
        """The hashes of the trusted authorities' keys, the one that issues first."""
        return list(dict.fromkeys(map(authority_hash, self.certificates())))

    def bundle(self) -> TrustBundle | None:
        """The trust bundle; None if the authority's key was never replaced.

        Raises:
          NotAuthorityError: this node has no authority.
          TrustBundleError: it is damaged.
        """
        return read_bundle(self._read(), str(self.path))

    def _read(self) -> bytes:
        if (data := read_file(self.path)) is None:
            raise NotAuthorityError(
                "this node cannot issue certificates",
                why=f"there is no authority {self.path}",
                remedy="do this on the node where `novacron pki init` was run",
            )
        return data

    def publish(self, bundle: TrustBundle) -> TrustBundle:
        """Put *bundle* in the place of the present one, durably, with the next number and signed by
        every key that is trusted before or after; hold :attr:`lock_path` meanwhile.

        Raises:
          CertificateError: a key that has to sign is not there.
          StorageFailedError: the disk refuses; the present one stays.
        """
        before = self.bundle()
        listed = load_certificates("".join(bundle.roots).encode(), str(self.path))
        keys = {hash: self.key_of(hash) for hash in {*self.hashes(), *map(authority_hash, listed)}}
        number = before.number + 1 if before is not None else 1
        signed = bundle._replace(number=number).signed(keys)
        write_file(self.path, signed.pem(), mode=0o644)
        return signed

    def sign_list(self, builder: x509.CertificateRevocationListBuilder) -> bytes:
        """The revocation list of *builder*, signed, as PEM."""
        signed = builder.issuer_name(self.certificate().subject).sign(
            self._open_key(), hashes.SHA256()
        )
        return signed.public_bytes(serialization.Encoding.PEM)

    def self_signed(
        self,
        key: ec.EllipticCurvePrivateKey,
        name: x509.Name,
        now: float,
        backdate: float,
        min_end: float = 0.0,
    ) -> str:
        """A certificate for an authority with *key*, as PEM."""
        end = max(min_end, now + self._days * _DAY)
        return as_pem(
            _signed(_as_authority(name), key.public_key(), key, now - backdate, end)
        ).decode()

    def handover(
        self, key: ec.EllipticCurvePublicKey, now: float, backdate: float, end: float
    ) -> str:
        """A certificate by the present authority for its successor's *key*, as PEM.

        It has the name of both: only so is it not counted where the old root allows no authority
        below itself (RFC 5280 6.1.4 l).
        """
        present = self.certificate()
        end = min(end, present.not_valid_after_utc.timestamp())
        made = _signed(_as_authority(present.subject), key, self._open_key(), now - backdate, end)
        return as_pem(made).decode()

    # --- Keys -----------------------------------------------------------------------------------

    def successor_path(self, hash: str) -> Path:
        """The file of a new authority's key, until the old one's is gone."""
        return self.path.with_name(f"ca-{hash[:_HASH_DIGITS]}.key")

    def successors(self) -> Iterator[Path]:
        """Keys of new authorities that are there: one during a rotation."""
        return self.path.parent.glob("ca-*.key")

    def has_former_key(self, former: str) -> bool:
        """After a rotation: whether the key of the authority *former* is not destroyed yet."""
        return self.successor_path(self.hashes()[0]).exists()

    def destroy_former_key(self) -> None:
        """The new key takes the place of the old one, which no name leads to from then on."""
        path = self.successor_path(self.hashes()[0])
        if path.exists():
            with disk_errors("replace", self.key_path):
                write_durably(self.key_path, path.read_bytes(), mode=0o600)
                remove_durably(path)

    def write_key(self, path: Path, key: ec.EllipticCurvePrivateKey) -> None:
        der = inspection.private_bytes(key, serialization.Encoding.DER)
        write_file(path, self._keyring.encrypt(der, _KEY_CONTEXT))

    def key_of(self, hash: str) -> ec.EllipticCurvePrivateKey:
        """The key whose public half has the *hash*.

        Raises:
          CertificateError: it is not there.
          KeyringError: it cannot be opened.
        """
        successor = self.successor_path(hash)
        path = successor if successor.exists() else self.key_path
        key = self.open_key(path)
        if key_hash(key.public_key()) != hash:
            raise CertificateError(
                f"cannot use the authority's key {path}",
                why=f"it is not that of the authority {hash[:16]}… in {self.path}",
                remedy="restore both from one backup: secrets/ and pki/ belong together",
            )
        return key

    def _open_key(self) -> ec.EllipticCurvePrivateKey:
        return self.key_of(self.hashes()[0])

    def open_key(self, path: Path) -> ec.EllipticCurvePrivateKey:
        if (sealed := read_file(path)) is None:
            raise CertificateError(
                f"cannot find the authority's key {path}",
                why="its certificate is there, and without the key nothing can be issued",
                remedy=f"restore it from a backup, or move {self.path} away to start a new "
                "authority that peers must then trust",
            )
        key = serialization.load_der_private_key(self._keyring.decrypt(sealed, _KEY_CONTEXT), None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise CertificateError(
                f"cannot use the authority's key {path}", why="it is no ECDSA key"
            )
        return key


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _as_authority(name: x509.Name) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
    )


def _signed(
    builder: x509.CertificateBuilder,
    key: CertificatePublicKeyTypes,
    by: ec.EllipticCurvePrivateKey,
    begin: float,
    end: float,
) -> x509.Certificate:
    if key != by.public_key():
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(by.public_key())
        builder = builder.add_extension(issuer, critical=False)
    return (
        builder.public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.fromtimestamp(int(begin), UTC))
        .not_valid_after(datetime.fromtimestamp(int(end), UTC))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .sign(by, hashes.SHA256())
    )
