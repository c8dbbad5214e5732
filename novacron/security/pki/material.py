"""TLS material: this node's certificate, its private key, and the trusted CA.

It comes from the node's own CA, from a joined cluster, or from external files; the last two are
only verified. Importing X.509 costs more than the rest of this component's boot, so verification
results are cached by digest in ``pki/verified.json``, and unchanged files only have their validity
period checked. The cache needs no protection: anyone who can write it can also write the key.
"""

from __future__ import annotations

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar, Literal

from novacron.config.schema import SecuritySettings
from novacron.data_directory import DataDirectory
from novacron.durable import write_atomically
from novacron.files import documents
from novacron.pacing import clock
from novacron.record import Record
from novacron.security.pki.trust_bundle import TrustBundle
from novacron.security.pki.trust_bundle import read as read_bundle
from novacron.security.storage import disk_errors, read_record

LATE_RENEWAL_PREAMBLE = b"novacron-renew/1 "
"""Sent to the peer port instead of a TLS handshake; see :mod:`.late_renewal`."""
_DAY_SECONDS = 86400.0
_TIMES = ("not_before", "not_after", "ca_not_after")


class Material(Record):
    """Verified TLS files and their certificate's fields. Times are seconds since the epoch."""

    certificate: Path
    private_key: Path
    authority: Path
    node_id: str
    trusted: tuple[bytes, bytes]
    """The CA and node certificates as verified, so a replaced file is not trusted unchecked."""
    bundle: TrustBundle | None  # None if the CA has never been rotated
    digest: str
    serial: str
    not_before: float
    not_after: float
    ca_not_after: float
    names: tuple[str, ...]
    authorities: tuple[str, ...]
    """The key hash of each trusted CA, the issuer first."""
    issuer: str
    """The key hash of the CA that issued the certificate."""

    @property
    def roots_number(self) -> int:
        """The number of the trust bundle; 0 for none."""
        return self.bundle.number if self.bundle is not None else 0


class MaterialSource(ABC):
    """A source of TLS material. Every method blocks: call it in a worker thread."""

    kind: ClassVar[Literal["own", "outside", "joined"]]

    def __init__(
        self,
        directory: DataDirectory,
        settings: SecuritySettings,
        node_id: str,
        now: Callable[[], float] = clock.wall,
    ) -> None:
        self.directory = directory
        self.settings = settings
        self.node_id = node_id
        self.now = now
        self.path = Path(settings.certificate or directory.pki / "node.pem")
        self.authority_path = Path(settings.ca_certificate or directory.pki / "ca.pem")
        self._record_path = directory.pki / "verified.json"
        self.renew_before_seconds = settings.renew_before_days * _DAY_SECONDS
        self.warnings: list[str] = []
        """Operator warnings added by :meth:`material`."""
        self.expiry_warning = ""
        """The warning that stays active until the certificate is replaced."""

    @abstractmethod
    def material(self, *, force: bool = False) -> Material:
        """Return valid TLS material; with *force*, issue a new certificate if possible."""

    def close(self) -> None:  # noqa: B027
        """Release what :meth:`material` has opened; most sources open nothing."""

    def _warn_of_expiry(self, warning: str) -> None:
        """Set the certificate expiry warning, or clear it if *warning* is empty."""
        self.expiry_warning = warning
        if warning:
            self.warnings.append(warning)

    def _verification_cache_key(self, *parts: bytes) -> str:
        """Return the hash under which a successful certificate verification is cached."""
        sum = hashlib.sha256()
        for part in (self.node_id.encode(), *parts):
            sum.update(len(part).to_bytes(8, "big"))
            sum.update(part)
        return sum.hexdigest()

    def _load_verified(self, data: bytes, ca_data: bytes, *key: bytes) -> Material | None:
        """Return these files' cached verification result if the certificate is valid now."""
        try:
            body = documents.decode(self._record_path.read_bytes())
            if body["digest"] != self._verification_cache_key(data, ca_data, *key):
                return None
            found = self._build_material(body, data, ca_data)
        except (OSError, ValueError, KeyError):
            # Missing, corrupt or from an older release: verify the files again.
            return None
        return found if found.not_before <= self.now() < found.not_after else None

    def _save_verified(self, data: bytes, ca_data: bytes, *key: bytes) -> Material:
        """Cache that these files passed verification, and return their material."""
        from novacron.security.pki import inspection

        own, *chain = inspection.load_certificates(without_key(data), str(self.path))
        roots = inspection.load_certificates(ca_data, str(self.authority_path))
        times = (*inspection.validity(own), inspection.validity(roots[0])[1])
        body = {
            "version": 1,
            "digest": self._verification_cache_key(data, ca_data, *key),
            "serial": f"{own.serial_number:x}",
            **dict(zip(_TIMES, map(documents.format_time, times), strict=True)),
            "names": inspection.host_names(own),
            "authorities": list(dict.fromkeys(map(inspection.authority_hash, roots))),
            "issuer": inspection.authority_hash(
                inspection.find_issuer(own, roots, chain, self.now())
            ),
        }
        material = self._build_material(body, data, ca_data)
        with disk_errors("write", self._record_path):
            # No fsync: a cache lost in a power failure is rebuilt.
            write_atomically(self._record_path, documents.encode(body))
        return material

    def _build_material(self, body: dict[str, Any], data: bytes, ca_data: bytes) -> Material:
        """Build the TLS material from a cached verification result and the file contents."""
        return read_record(
            Material,
            body | {name: documents.parse_time(body[name]) for name in _TIMES},
            certificate=self.path,
            private_key=self.path,
            authority=self.authority_path,
            node_id=self.node_id,
            trusted=(ca_data, without_key(data)),
            bundle=read_bundle(ca_data, str(self.authority_path)),
        )


def without_key(data: bytes) -> bytes:
    """Return the certificates in PEM *data*, without any private key."""
    _, begin, rest = data.partition(b"-----BEGIN CERTIFICATE-----")
    return (begin + rest).partition(b"-----BEGIN PRIVATE KEY")[0]
