"""TLS material issued to this node by the cluster it joined.

``pki/node.pem`` holds the key and certificate, ``pki/ca.pem`` the CA pinned by the join token, and
``pki/joined.json`` the time and source of the join. A peer renews the certificate while the node
runs (:mod:`novacron.cluster.trust.component`); if it has expired, :mod:`.late_renewal` does at boot.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.config.schema import SecuritySettings
from novacron.data_directory import DataDirectory
from novacron.files import documents
from novacron.pacing import clock
from novacron.record import Record
from novacron.security.errors import CertificateError, CertificateExpiredError, NotAuthorityError
from novacron.security.keys.references import read_secret_file, register
from novacron.security.pki import key_files, trust_bundle
from novacron.security.pki.material import Material, MaterialSource
from novacron.security.pki.names import MAX_NAMES, canonical_name
from novacron.security.storage import file_lock, read_document, read_file, read_record, write_file

if TYPE_CHECKING:
    from novacron.security.pki.issuer import CertificateGrant, CertificateIssuer

REJOIN_REMEDY = "rejoin: create a token on a voter with `novacron token create --role node --node-id {node_id}`, then run `novacron join HOST:PORT --token …` here; see the runbook join-refused"


class JoinRecord(Record):
    """The content of ``joined.json``."""

    authority: str
    """The CA key hash from the join token."""
    since: float  # seconds since the epoch
    source: str
    """``host:port`` of the REST API that granted the join."""
    left_out: tuple[str, ...]
    """Requested names that belong to another node, and are not requested again."""
    names: tuple[str, ...] = ()
    """Additional names from ``novacron join --names``."""
    token: str = ""
    """The join token's id, so that repeating the command is a no-op."""
    peer: str = ""
    """``host:port`` of the issuing node's peer listener; empty if unknown."""
    node_name: str = ""
    """The name that the join token was bound to."""

    def encode(self) -> bytes:
        """Serialize the join record as the content of ``joined.json``."""
        return documents.encode({"version": 1, **self._asdict()})


def read_joined(directory: DataDirectory) -> JoinRecord | None:
    """Read ``joined.json``, or return None if absent. Raises CertificateError if corrupt."""
    path = directory.pki / "joined.json"
    try:
        body = read_document(path)
        return None if body is None else read_record(JoinRecord, {"node_name": "", **body})
    except ValueError as exc:
        raise CertificateError(
            f"cannot read {path}",
            why=str(exc),
            remedy="restore the file from a backup, or rejoin the cluster",
        ) from exc


class JoinedMaterial(MaterialSource):
    """The source of a node's TLS certificate when another node's CA issued it."""

    kind = "joined"

    def __init__(
        self,
        directory: DataDirectory,
        settings: SecuritySettings,
        node_id: str,
        names: Sequence[str],
        joined: JoinRecord,
        now: Callable[[], float] = clock.wall,
    ) -> None:
        super().__init__(directory, settings, node_id, now)
        more = map(canonical_name, joined.names)
        # Cap at the CSR limit: missing names would trigger an immediate renewal.
        self.required_names = tuple(dict.fromkeys((*names, *more)))[:MAX_NAMES]
        self.joined = joined

    def material(self, *, force: bool = False) -> Material:
        """Load and verify the certificate issued by the cluster, or raise CertificateError.

        Raises NotAuthorityError with *force*, since only a peer can issue.
        """
        if force:
            raise NotAuthorityError(
                "this node cannot issue its own certificate",
                why="the node joined another node's CA",
                remedy="request a new certificate with `novacron certificate renew` while the node is running",
            )
        data, ca_data = (
            self._read_required_file(self.path),
            self._read_required_file(self.authority_path),
        )
        found = self._load_verified(data, ca_data) or self._verify_and_cache_certificate(
            data, ca_data
        )
        warning = ""
        if self.now() > found.not_after - self._renewal_window_seconds(found) / 2:
            # Half of the renewal window has passed without a renewal.
            warning = f"The node's certificate expires at {documents.format_time(found.not_after)} and has not been renewed: make sure that a node with the CA key is reachable through network.seeds."
        self._warn_of_expiry(warning)
        return found

    def renewal_time(self, material: Material) -> float:
        """Return when to renew the certificate, in seconds since the epoch; 0 for immediately.

        Renewal is immediate if names are missing, the CA was rotated, or a voter's certificate is
        dated ahead. The window depends on the certificate's own validity period, which the CA
        chooses.
        """
        missing = set(self.required_names) - set(material.names) - set(self.joined.left_out)
        # Needs the CA key: a peer will not renew a certificate that it considers invalid.
        # One that lasts far too long was renewed while the clock was ahead.
        longest = 2 * self.settings.certificate_days * 86400.0
        misdated = self.now() < max(material.not_before, material.not_after - longest)
        early = misdated and key_files.list_ca_key_copies(self.directory)
        if missing or early or material.issuer != material.authorities[0]:
            return 0.0
        return material.not_after - self._renewal_window_seconds(material)

    def _renewal_window_seconds(self, material: Material) -> float:
        """Return how many seconds before its expiry the certificate becomes due for renewal."""
        return min(self.renew_before_seconds, (material.not_after - material.not_before) / 3)

    def _read_required_file(self, path: Path) -> bytes:
        if (data := read_file(path)) is None:
            raise CertificateError(
                f"cannot find {path}",
                why="this node joined a cluster, but the file it received is missing",
                remedy="restore the file from a backup, or "
                + REJOIN_REMEDY.format(node_id=self.node_id),
            )
        return data

    def _load_trust(
        self, ca_data: bytes = b""
    ) -> tuple[list[Any], trust_bundle.TrustBundle | None]:
        """Parse the CA certificates and trust bundle from *ca_data*, or else from the CA file."""
        from novacron.security.pki.inspection import load_certificates

        ca_data, where = (
            ca_data or self._read_required_file(self.authority_path),
            str(self.authority_path),
        )
        return load_certificates(ca_data, where), trust_bundle.read(ca_data, where)

    def _verify_and_cache_certificate(self, data: bytes, ca_data: bytes) -> Material:
        from novacron.security.pki.inspection import load_certificates

        # rejects a key that other users can read
        read_secret_file(self.path, key="system.data_dir")
        roots, bundle = self._load_trust(ca_data)
        try:
            check_granted(data, data, roots, self.node_id, str(self.path), self.now())
        except CertificateError as exc:
            why, own = exc.why, load_certificates(data, str(self.path))[0]
            if self.now() >= own.not_valid_after_utc.timestamp():
                remedy = (
                    "check the clock (timedatectl); the node renews the certificate when it starts"
                )
                raise CertificateExpiredError(exc.what, why=why, remedy=remedy) from exc
            if bundle is not None and bundle.former and own.issuer == roots[0].subject:
                why += f": the cluster CA was rotated (as of {documents.format_time(bundle.made)}) before this node got a certificate from the new CA"
            remedy = REJOIN_REMEDY.format(node_id=self.node_id)
            if key_files.list_ca_key_copies(self.directory):
                remedy = f"run `novacron certificate renew` here, or {remedy}"
            raise CertificateError(exc.what, why=why, remedy=remedy) from exc
        register(data.partition(b"-----BEGIN CERTIFICATE")[0])
        return self._save_verified(data, ca_data)

    def install(self, key: bytes, certificate: bytes) -> None:
        """Verify and durably install a newly issued PEM key and certificate.

        Raises:
          CertificateError, ClockSetBackError: Verification failed; nothing was changed.
          StorageFailedError: The write failed; nothing was changed.
        """
        from novacron.security.pki.inspection import as_pem, chains_to_root, is_handover

        (roots, bundle), where = self._load_trust(), "the new certificate"
        granted, *chain = check_granted(certificate, key, roots, self.node_id, where, self.now())
        # If the CA that signed the handover is retired, the trust bundle, signed by both CAs,
        # vouches for it. A forged handover would make outdated peers reject this node.
        handover = bundle.handover.encode() if bundle is not None else b""
        shown = [
            each
            for each in chain
            if is_handover(each)
            and (as_pem(each) == handover or chains_to_root(each, roots, (), self.now()))
        ]
        register(key)
        # Re-encode the parsed certificates: the peer's text may contain extra data that the checks
        # ignore but TLS does not.
        write_file(self.path, key + b"".join(map(as_pem, (granted, *shown))))

    def renew_with(self, issuer: CertificateIssuer) -> CertificateGrant:
        """Renew this voter's certificate with its own copy of the CA key.

        Raises like :meth:`CertificateIssuer.renew` and :meth:`install`.
        """
        key, grant = issuer.renew_own(self.required_names)
        self.install(key, grant.certificate.encode())
        if grant.left_out != self.joined.left_out:
            self.save_omitted_names(grant.left_out)
        return grant

    def save_omitted_names(self, names: Sequence[str]) -> None:
        """Record that *names* belong to another node, so that they are not requested again."""
        joined = self.joined._replace(left_out=tuple(names))
        write_file(self.directory.pki / "joined.json", joined.encode())
        self.joined = joined

    def install_bundle(self, data: bytes) -> bool:
        """Verify a trust bundle and durably install it if newer; return whether it was installed.

        Raises:
          TrustBundleError: The bundle is invalid; nothing was changed.
          CertificateError, StorageFailedError: As for :meth:`install`.
        """
        from novacron.security.pki.inspection import authority_hash

        # On a voter, `novacron pki rotate` may be changing the same file.
        with file_lock(self.directory.pki / "ca.lock"):
            roots, current = self._load_trust()
            offered = trust_bundle.check(data, roots, self.now())
            if current is not None and offered.number <= current.number:
                return False
            write_file(self.authority_path, offered.pem(), mode=0o644)
            key_files.remove_copies(self.directory, keep=map(authority_hash, self._load_trust()[0]))
        return True

    def install_authority(self, data: bytes) -> bool:
        """Install a renewed PEM CA certificate (same key, later expiry); return whether it was one.

        Ignored once a trust bundle exists. Raises like :meth:`install`.
        """
        from novacron.security.pki import inspection

        where = "the renewed CA certificate"
        current, bundle = self._load_trust()
        offered = inspection.load_certificates(data, where)
        if bundle is not None or len(offered) != 1 or len(current) != 1 or offered[0] == current[0]:
            return False
        new, old = offered[0], current[0]
        same_key = inspection.key_hash(new.public_key()) == inspection.key_hash(old.public_key())
        if not same_key or new.subject != old.subject or not inspection.is_ca(new):
            raise CertificateError(
                f"refusing {where}",
                why="the certificate does not belong to the CA that this node joined",
            )
        inspection.check_validity(new, where, "", self.now())
        # The self-signature proves that the key holder created it, not the relaying peer.
        inspection.check_chain([new], [new], where, "", self.now())
        if new.not_valid_after_utc <= old.not_valid_after_utc:
            return False
        write_file(self.authority_path, inspection.as_pem(new), mode=0o644)
        return True


def check_granted(
    certificate: bytes, key: bytes, roots: Sequence[Any], node_id: str, where: str, now: float
) -> list[Any]:
    """Verify an issued PEM certificate against *node_id*, *key* and *roots*; return its chain.

    Raises CertificateError or ClockSetBackError if a check fails.
    """
    from novacron.security.pki import inspection

    chain = inspection.load_certificates(certificate, where)
    private_key = inspection.load_private_key(key, where, "")
    inspection.check_validity(chain[0], where, "", now)
    inspection.check_key(chain[0], private_key, where, "")
    inspection.check_name(chain[0], node_id, where, "")
    inspection.check_chain(chain, roots, where, "", now)
    return chain
