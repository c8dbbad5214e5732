"""TLS material that the authority of another node has issued to this one.

``pki/node.pem`` holds key and certificate, as with an authority of one's own; ``pki/ca.pem`` is the
authority that was found behind the join token; ``pki/joined.json`` says since when and from where.
It is renewed by asking a peer while the node runs (:mod:`novacron.cluster.trust`); once it has expired no
peer listens any more, and the node has to join again.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron import documents
from novacron.config.schema import SecuritySettings
from novacron.data_directory import DataDirectory
from novacron.record import Record
from novacron.security.errors import CertificateError, NotAuthorityError
from novacron.security.keys.references import read_secret_file, register
from novacron.security.pki import key_files, trust_bundle
from novacron.security.pki.material import Material, MaterialSource
from novacron.security.pki.names import MOST_NAMES, canonical_name
from novacron.security.storage import held, read_document, read_file, read_record, write_file

if TYPE_CHECKING:
    from novacron.security.pki.issuer import Grant, Issuer

JOIN_AGAIN = (
    "join again: make a token on a voter with `novacron token create --role node "
    "--node-id {node_id}`, then `novacron join HOST:PORT --token …` here; see the runbook "
    "join-refused"
)


class Joined(Record):
    """The content of ``joined.json``."""

    authority: str
    """Hash of the authority's key that the join token named."""
    since: float
    """Seconds since the epoch."""
    source: str
    """``host:port`` of the REST interface that answered."""
    left_out: tuple[str, ...]
    """Names that were asked for and are another node's; asking again would change nothing."""
    names: tuple[str, ...] = ()
    """Names beyond those of the configuration, from ``novacron join --names``."""
    token: str = ""
    """Id of the join token: the same command once more has nothing left to do."""
    peer: str = ""
    """``host:port`` of the peer listener of the authority's node; empty where it did not say."""
    node_name: str = ""
    """The name that the join token was bound to."""

    def encode(self) -> bytes:
        return documents.encode({"version": 1, **self._asdict()})


def read_joined(directory: DataDirectory) -> Joined | None:
    """
    Raises:
      CertificateError: the file is damaged.
      StorageFailedError: it cannot be read.
    """
    path = directory.pki / "joined.json"
    try:
        body = read_document(path)
        return None if body is None else read_record(Joined, {"node_name": "", **body})
    except ValueError as exc:
        raise CertificateError(
            f"cannot read {path}",
            why=str(exc),
            remedy="restore it from a backup, or join again",
        ) from exc


class JoinedMaterial(MaterialSource):
    kind = "joined"

    def __init__(
        self,
        directory: DataDirectory,
        settings: SecuritySettings,
        node_id: str,
        names: Sequence[str],
        joined: Joined,
        now: Callable[[], float] = time.time,
    ) -> None:
        super().__init__(directory, settings, node_id, now)
        more = map(canonical_name, joined.names)
        # No more than a request can ask for: what is missing is asked for again at once.
        self.wanted = tuple(dict.fromkeys((*names, *more)))[:MOST_NAMES]
        self.joined = joined

    def material(self, *, force: bool = False) -> Material:
        """
        Raises:
          NotAuthorityError: with *force*; only a peer can issue.
          CertificateError: it cannot be used.
        """
        if force:
            raise NotAuthorityError(
                "this node cannot issue its certificate",
                why="it has joined the authority of another node",
                remedy="ask for a new one with `novacron certificate renew` while the node runs",
            )
        data, ca_data = self._read(self.path), self._read(self.authority_path)
        found = self._recorded(data, ca_data) or self._examine(data, ca_data)
        warning = ""
        if self.now() > found.not_after - self._window(found) / 2:
            # Half of the time to renew it has passed, and nobody would.
            warning = (
                f"The node's certificate expires at {documents.to_text(found.not_after)}, and no peer "
                "has renewed it yet: a node with the CA key has to be reached, by way of network.seeds."
            )
        self._warn_of_expiry(warning)
        return found

    def due(self, material: Material) -> float:
        """When a new certificate is to be asked for, in seconds since the epoch; at once where
        names are missing, another authority issues by now, or a voter's is not valid yet. The window
        is counted from the certificate's own validity, which is the authority's to choose."""
        missing = set(self.wanted) - set(material.names) - set(self.joined.left_out)
        # Only with the CA key: a peer renews no certificate that is not valid by its own clock.
        early = self.now() < material.not_before and key_files.copies(self.directory)
        if missing or early or material.issuer != material.authorities[0]:
            return 0.0
        return material.not_after - self._window(material)

    def _window(self, material: Material) -> float:
        return min(self.renew_before, (material.not_after - material.not_before) / 3)

    def _read(self, path: Path) -> bytes:
        if (data := read_file(path)) is None:
            raise CertificateError(
                f"cannot find {path}",
                why="this node has joined a cluster, and the file it got then is gone",
                remedy="restore it from a backup, or " + JOIN_AGAIN.format(node_id=self.node_id),
            )
        return data

    def _trusted(self, ca_data: bytes = b"") -> tuple[list[Any], trust_bundle.TrustBundle | None]:
        """The authorities' certificates and the trust bundle in *ca_data*, by default in the file."""
        from novacron.security.pki.inspection import load_certificates

        ca_data, where = ca_data or self._read(self.authority_path), str(self.authority_path)
        return load_certificates(ca_data, where), trust_bundle.read(ca_data, where)

    def _examine(self, data: bytes, ca_data: bytes) -> Material:
        from novacron.security.pki.inspection import load_certificates

        read_secret_file(self.path, key="system.data_dir")  # refuses a key that others can read
        roots, bundle = self._trusted(ca_data)
        try:
            check_granted(data, data, roots, self.node_id, str(self.path), self.now())
        except CertificateError as exc:
            why, issuer = exc.why, load_certificates(data, str(self.path))[0].issuer
            if bundle is not None and bundle.former and issuer == roots[0].subject:
                why += (
                    f": the cluster's authority was replaced, by {documents.to_text(bundle.made)}, "
                    "before this node had a certificate of the new one"
                )
            remedy = JOIN_AGAIN.format(node_id=self.node_id)
            if key_files.copies(self.directory):
                remedy = f"run `novacron certificate renew` here, or {remedy}"
            raise CertificateError(exc.what, why=why, remedy=remedy) from exc
        register(data.partition(b"-----BEGIN CERTIFICATE")[0])
        return self._record(data, ca_data)

    def install(self, key: bytes, certificate: bytes) -> None:
        """Replace the node's key and certificate (PEM), which were just granted, durably.

        Raises:
          CertificateError, ClockSetBackError: they do not fit; what was there stays.
          StorageFailedError: the disk refuses; what was there stays.
        """
        from novacron.security.pki.inspection import as_pem, is_handover, issued_by

        (roots, bundle), where = self._trusted(), "the new certificate"
        granted, *chain = check_granted(certificate, key, roots, self.node_id, where, self.now())
        # The authority that signed the handover may be gone; then the trust bundle, which was
        # signed by both, holds it. A false one would have old peers refuse this node.
        handover = bundle.handover.encode() if bundle is not None else b""
        shown = [
            each
            for each in chain
            if is_handover(each)
            and (as_pem(each) == handover or issued_by(each, roots, (), self.now()))
        ]
        register(key)
        # Written from the parsed certificates, not from the peer's text: that may hold more, which
        # the checks pass over and TLS does not.
        write_file(self.path, key + b"".join(map(as_pem, (granted, *shown))))

    def renew_with(self, issuer: Issuer) -> Grant:
        """Replace the certificate by means of this voter's copy of the CA key.

        Raises as :meth:`Issuer.renew` and :meth:`install`.
        """
        key, grant = issuer.renew_own(self.wanted)
        self.install(key, grant.certificate.encode())
        if grant.left_out != self.joined.left_out:
            self.leave_out(grant.left_out)
        return grant

    def leave_out(self, names: Sequence[str]) -> None:
        """Remember that *names* are another node's, so that they are not asked for again and again.

        Raises:
          StorageFailedError: the disk refuses.
        """
        joined = self.joined._replace(left_out=tuple(names))
        write_file(self.directory.pki / "joined.json", joined.encode())
        self.joined = joined

    def install_bundle(self, data: bytes) -> bool:
        """Take over the signed trust bundle in *data*, durably, if it
        is newer than the present one; returns whether it was.

        Raises:
          TrustBundleError: it is not to be believed; what was there stays.
          CertificateError, StorageFailedError: as :meth:`install`.
        """
        from novacron.security.pki.inspection import authority_hash

        # On a voter, `novacron pki rotate` may be changing the same file.
        with held(self.directory.pki / "ca.lock"):
            roots, present = self._trusted()
            offered = trust_bundle.check(data, roots, self.now())
            if present is not None and offered.number <= present.number:
                return False
            write_file(self.authority_path, offered.pem(), mode=0o644)
            key_files.remove_copies(self.directory, keep=map(authority_hash, self._trusted()[0]))
        return True

    def install_authority(self, data: bytes) -> bool:
        """Take over a renewed certificate of the authority (PEM): the same key, a later end. Returns
        whether it is one. Once there is a bundle that lists the authorities, that alone counts.

        Raises:
          CertificateError, StorageFailedError: as :meth:`install`.
        """
        from novacron.security.pki import inspection

        where = "the authority's new certificate"
        present, bundle = self._trusted()
        offered = inspection.load_certificates(data, where)
        if bundle is not None or len(offered) != 1 or len(present) != 1 or offered[0] == present[0]:
            return False
        new, old = offered[0], present[0]
        same_key = inspection.key_hash(new.public_key()) == inspection.key_hash(old.public_key())
        if not same_key or new.subject != old.subject or not inspection.is_authority(new):
            raise CertificateError(
                f"refusing {where}", why="it is not of the authority that this node has joined"
            )
        inspection.check_dates(new, where, "", self.now())
        # A self-signature proves that the holder of the key made it, and not who relays it.
        inspection.check_chain([new], [new], where, "", self.now())
        if new.not_valid_after_utc <= old.not_valid_after_utc:
            return False
        write_file(self.authority_path, inspection.as_pem(new), mode=0o644)
        return True


def check_granted(
    certificate: bytes, key: bytes, roots: Sequence[Any], node_id: str, where: str, now: float
) -> list[Any]:
    """The chain in the PEM text, if its first certificate is for *node_id* and the private
    *key*, issued by one of *roots*.

    Raises:
      CertificateError, ClockSetBackError: it is not; says in what.
    """
    from novacron.security.pki import inspection

    chain = inspection.load_certificates(certificate, where)
    private_key = inspection.load_private_key(key, where, "")
    inspection.check_dates(chain[0], where, "", now)
    inspection.check_key(chain[0], private_key, where, "")
    inspection.check_name(chain[0], node_id, where, "")
    inspection.check_chain(chain, roots, where, "", now)
    return chain
