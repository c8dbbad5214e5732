"""The certificate revocation list (CRL, RFC 5280): ``pki/crl.pem``.

The CA signs it, so any node may relay it. The CRL number only increases. Two voters may sign CRLs
concurrently, so entries missing from a newer CRL stay in force in ``pki/crl-earlier.json``.
``pki/crl.json`` caches the verified content so that boots need not import X.509; like
``verified.json``, it needs no more protection than the key beside it.
"""

from __future__ import annotations

import contextlib
import hashlib
import threading
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from novacron.data_directory import DataDirectory
from novacron.durable import write_atomically
from novacron.files import documents
from novacron.observe import Gauge
from novacron.record import Record
from novacron.security.errors import RevocationListError
from novacron.security.pki.lineage import is_node_serial
from novacron.security.storage import (
    disk_errors,
    file_lock,
    read_document,
    read_file,
    write_document,
    write_file,
)

if TYPE_CHECKING:
    from cryptography import x509

MAX_CRL_ENTRIES: Final = 8192
MAX_CRL_BYTES: Final = 480 * 1024
"""In DER, at about 40 bytes per entry. Fits in one peer message."""

_NUMBER = Gauge(
    "novacron_revocation_list_number", "CRL number in use on this node; 0 if there is no CRL."
)
_ENTRIES = Gauge("novacron_revoked_certificates", "Certificates on the revocation list.")


class Revocation(Record):
    at: float  # seconds since the epoch
    reason: str
    """The RFC 5280 reason, such as ``keyCompromise``; empty if unspecified."""

    def __str__(self) -> str:
        reason = f" ({self.reason})" if self.reason else ""
        return f"was revoked at {documents.format_time(self.at)}{reason}"


class RevocationList(Record):
    """A verified CRL. The empty one has number 0."""

    number: int
    entries: Mapping[str, Revocation]  # by hexadecimal serial
    pem: bytes

    @property
    def certificate_count(self) -> int:
        """The number of revoked certificates, without the entries that stand for whole nodes."""
        return sum(not is_node_serial(serial) for serial in self.entries)


EMPTY_CRL: Final = RevocationList(0, {}, b"")


def verify_crl(data: bytes, roots: Sequence[x509.Certificate]) -> RevocationList:
    """Parse a PEM CRL and verify its signature against *roots*, or raise RevocationListError."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    from novacron.security.pki.inspection import X509_ERRORS

    if len(data) > 2 * MAX_CRL_BYTES:
        raise _crl_rejected_error("the CRL is too large")
    try:
        found = x509.load_pem_x509_crl(data)
        der = found.public_bytes(Encoding.DER)
        number = found.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
        issuer = found.issuer
    except x509.ExtensionNotFound as exc:
        raise _crl_rejected_error("the CRL Number extension is missing") from exc
    except X509_ERRORS as exc:
        raise _crl_rejected_error("not a valid PEM CRL") from exc
    if len(der) > MAX_CRL_BYTES or len(found) > MAX_CRL_ENTRIES:
        raise _crl_rejected_error(f"the CRL has more than {MAX_CRL_ENTRIES} entries")
    if not 0 < number < 2**63:
        raise _crl_rejected_error("the CRL number is out of range")
    for root in roots:
        if root.subject != issuer:
            continue
        try:
            if found.is_signature_valid(root.public_key()):  # type: ignore[arg-type]
                break
        except X509_ERRORS:
            continue
    else:
        raise _crl_rejected_error("the CRL is not signed by a trusted CA")
    try:
        entries = {f"{each.serial_number:x}": _parse_crl_entry(each) for each in found}
    except X509_ERRORS as exc:
        raise _crl_rejected_error("a CRL entry is corrupt") from exc
    return RevocationList(number, entries, data)


def _parse_crl_entry(found: x509.RevokedCertificate) -> Revocation:
    from cryptography import x509

    try:
        reason = found.extensions.get_extension_for_class(x509.CRLReason).value.reason.value
    except x509.ExtensionNotFound:
        reason = ""
    return Revocation(found.revocation_date_utc.timestamp(), reason)


def crl_builder(
    listed: Mapping[str, Revocation], number: int, authority: x509.Certificate, now: float
) -> x509.CertificateRevocationListBuilder:
    """Build an unsigned CRL for the CA *authority*. Raises RevocationListError if it is full."""
    from cryptography import x509

    if len(listed) > MAX_CRL_ENTRIES:
        raise RevocationListError(
            "cannot revoke more certificates",
            why=f"the CRL already has {MAX_CRL_ENTRIES} unexpired certificates",
            remedy="shorten the certificate lifetime, so that entries expire sooner",
            key="security.certificate_days",
        )
    builder = (
        x509.CertificateRevocationListBuilder()
        .last_update(datetime.fromtimestamp(int(now), UTC))
        # RFC 5280 requires nextUpdate, but here a CRL never goes stale: peers compare CRL numbers
        # whenever they connect.
        .next_update(authority.not_valid_after_utc)
        .add_extension(x509.CRLNumber(number), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.public_key()),  # type: ignore[arg-type]
            critical=False,
        )
    )
    for serial, each in sorted(listed.items()):
        entry = (
            x509.RevokedCertificateBuilder()
            .serial_number(int(serial, 16))
            .revocation_date(datetime.fromtimestamp(int(each.at), UTC))
        )
        if each.reason and each.reason != "unspecified":
            entry = entry.add_extension(
                x509.CRLReason(x509.ReasonFlags(each.reason)), critical=False
            )
        builder = builder.add_revoked_certificate(entry.build())
    return builder


class Revocations:
    """The current CRL. Run ``*_blocking`` methods in a worker thread; the rest are thread-safe."""

    def __init__(self, directory: DataDirectory) -> None:
        self.path = directory.pki / "crl.pem"
        self._directory = directory
        self._record_path = directory.pki / "crl.json"
        self._lock_path = directory.pki / "crl.lock"
        self._roots: Callable[[], Sequence[x509.Certificate]] = tuple
        self._authorities: tuple[str, ...] = ()
        self._stamp: documents.Stamp | None = None
        self._mutex = threading.Lock()
        self.current = EMPTY_CRL
        self._earlier_path = directory.pki / "crl-earlier.json"
        self._earlier: dict[str, Revocation] = {}
        self._inherited: dict[str, Sequence[str]] = {}

    def find(self, serial: str) -> Revocation | None:
        """Return the revocation of the certificate with the hex *serial*, or None."""
        for each in (serial, *self._inherited.get(serial, ())):
            if found := self.current.entries.get(each) or self._earlier.get(each):
                return found
        return None

    def remember_inherited(self, serial: str, inherited: Sequence[str]) -> None:
        """Let :meth:`find` apply revocations of the *inherited* serials to a verified certificate."""
        self._inherited.pop(serial, None)
        self._inherited[serial] = inherited
        if len(self._inherited) > MAX_CRL_ENTRIES:
            self._inherited.pop(list(self._inherited)[0], None)  # noqa: RUF015 - threads add to it

    def revoked_serials(self) -> set[str]:
        """Return the serials on the CRL, and those seen since the boot that inherit one of them."""
        return {*self.current.entries, *filter(self.find, list(self._inherited))}

    @property
    def changed_on_disk(self) -> bool:
        """Whether the CRL file changed since it was read. Costs a ``stat``."""
        return documents.file_stamp(self.path) != self._stamp

    def open_blocking(
        self, authorities: Sequence[str], roots: Callable[[], Sequence[x509.Certificate]]
    ) -> list[str]:
        """Load the CRL from disk, and return warnings for the operator. Raises StorageFailedError.

        *authorities* are the key hashes of the trusted CAs; *roots* loads their certificates when a
        signature must be verified.
        """
        self._authorities, self._roots = tuple(authorities), roots
        self._set_current_crl(EMPTY_CRL, None)
        self._load_earlier_crl_entries()
        try:
            self.refresh_blocking()
        except RevocationListError as exc:
            where = self._directory.quarantine(self.path)
            return [
                f"The CRL was unusable ({exc.why}) and has been moved to {where}. Revoked certificates are accepted until a peer sends the current CRL."
            ]
        return []

    def set_trusted_cas(self, authorities: Sequence[str]) -> None:
        """Set the key hashes of the trusted CAs, without changing the current CRL.

        The next start verifies the CRL on disk again, unless :meth:`save_cache_blocking` is called.
        """
        self._authorities = tuple(authorities)

    def save_cache_blocking(self) -> None:
        """Verify the current CRL again and cache the result for the next boot.

        Raises:
          RevocationListError: No trusted CA has signed it.
          StorageFailedError: The cache cannot be written.
        """
        with self._mutex:
            if self.current is not EMPTY_CRL:
                self._cache_verified_crl(verify_crl(self.current.pem, self._roots()))

    def refresh_blocking(self) -> bool:
        """Reload the CRL file if it changed; return whether it holds a newer CRL.

        Raises:
          RevocationListError: The file is invalid; the previous CRL stays in use.
          StorageFailedError: The file cannot be read.
        """
        with self._mutex:
            stamp = documents.file_stamp(self.path)
            if stamp == self._stamp:
                return False
            data = read_file(self.path)
            if not data:
                # Deleted at run time: continue to use the loaded CRL.
                self._stamp = stamp
                return False
            found = self._load_cached_verified_crl(data)
            if found is None:
                try:
                    found = verify_crl(data, self._roots())
                except BaseException:
                    # Do not reread an invalid CRL; a valid one that cannot be cached is retried.
                    self._stamp = stamp
                    raise
                self._cache_verified_crl(found)
            newer = found.number > self.current.number
            if newer:
                self._load_earlier_crl_entries()
            self._set_current_crl(found if newer else self.current, stamp)
            return newer

    def install_blocking(self, data: bytes) -> bool:
        """Verify a PEM CRL and durably install it if newer; return whether it was installed.

        Raises:
          RevocationListError: The CRL is invalid.
          StorageFailedError: The CRL cannot be saved, and is not used.
        """
        found = verify_crl(data, self._roots())
        with file_lock(self._lock_path):
            self.refresh_blocking()
            with self._mutex:
                if found.number <= self.current.number:
                    return False
                self._save_dropped_entries(found)
                write_file(self.path, found.pem, mode=0o644)
                self._cache_verified_crl(found)
                self._set_current_crl(found, documents.file_stamp(self.path))
                return True

    def _load_earlier_crl_entries(self) -> None:
        # Ignore corruption: the voters' merged CRL has these entries too, or soon will.
        with contextlib.suppress(ValueError, KeyError, TypeError, AttributeError):
            stored = (read_document(self._earlier_path, 1) or {"entries": {}})["entries"]
            self._earlier = {
                str(serial): Revocation(float(at), str(reason))
                for serial, (at, reason) in stored.items()
            }

    def _save_dropped_entries(self, newer: RevocationList) -> None:
        """Persist the revocations that the *newer* CRL omits, so that they stay in force."""
        known = {**self._earlier, **self.current.entries}
        dropped = [(serial, each) for serial, each in known.items() if serial not in newer.entries]
        earlier = dict(sorted(dropped, key=lambda item: item[1].at)[-MAX_CRL_ENTRIES:])
        if earlier != self._earlier:
            entries = {serial: list(each) for serial, each in earlier.items()}
            write_document(self._earlier_path, {"version": 1, "entries": entries})
            self._earlier = earlier

    def _set_current_crl(self, found: RevocationList, stamp: documents.Stamp | None) -> None:
        self.current, self._stamp = found, stamp
        _NUMBER.set(found.number)
        _ENTRIES.set(found.certificate_count)

    def _verification_cache_key(self, data: bytes) -> str:
        return hashlib.sha256(data + ",".join(self._authorities).encode()).hexdigest()

    def _load_cached_verified_crl(self, data: bytes) -> RevocationList | None:
        try:
            body: dict[str, Any] = documents.decode(self._record_path.read_bytes())
            if body["digest"] != self._verification_cache_key(data):
                return None
            entries = {
                str(serial): Revocation(float(at), str(reason))
                for serial, (at, reason) in body["entries"].items()
            }
            return RevocationList(int(body["number"]), entries, data)
        except (OSError, ValueError, KeyError, TypeError, AttributeError):
            # Missing or corrupt: verify again.
            return None

    def _cache_verified_crl(self, found: RevocationList) -> None:
        body = {
            "version": 1,
            "digest": self._verification_cache_key(found.pem),
            "number": found.number,
            "entries": {serial: [each.at, each.reason] for serial, each in found.entries.items()},
        }
        with disk_errors("write", self._record_path):
            write_atomically(self._record_path, documents.encode(body))


def _crl_rejected_error(why: str) -> RevocationListError:
    return RevocationListError("CRL rejected", why=why)
