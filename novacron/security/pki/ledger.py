"""The ledger of issued and revoked certificates: ``pki/issued.json``.

It keeps node ids unique, makes repeated requests idempotent, and enables revocation. It includes
the first node's own certificate once the cluster has voters.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any

from novacron.data_directory import DataDirectory
from novacron.files import documents
from novacron.pacing import clock
from novacron.record import Record
from novacron.security.errors import CertificateError
from novacron.security.storage import file_lock, read_document, read_record, write_document

RETENTION_SECONDS = 30 * 86400.0  # how long an entry stays listed after its certificate expires


class IssuedCertificate(Record):
    """The ledger entry for one certificate. Times are seconds since the epoch."""

    serial: str
    node_id: str
    key: str  # hash of the public key
    names: tuple[str, ...]
    issued: float
    not_after: float
    certificate: str  # PEM
    token: str | None = None
    """Id of the join token it was issued for; None for a renewal."""
    revoked: float | None = None
    reason: str = ""
    authority: str = ""
    """The issuing CA's key hash; empty in old entries, meaning the cluster's first CA."""
    node_name: str = ""
    """The name that the join token was bound to; renewals keep it."""
    holder: bool = False
    """Whether the certificate marks its node as a holder of the CA key."""
    node_revoked: bool = False
    """Whether the whole node was revoked, and not only this certificate."""

    def is_valid(self, now: float) -> bool:
        """Return whether the certificate is neither revoked nor expired."""
        return self.revoked is None and now < self.not_after

    def state(self, now: float, former: Collection[str] = ()) -> str:
        """Return ``valid``, ``revoked``, ``expired``, or ``replaced`` if its CA is in *former*."""
        if self.revoked is not None:
            return "revoked"
        if now >= self.not_after:
            return "expired"
        return "replaced" if self.authority in former else "valid"

    def describe(self, now: float, former: Collection[str] = ()) -> dict[str, Any]:
        """Return the entry for display; *former* holds the key hashes of retired CAs."""
        return {
            "serial": self.serial,
            "node_id": self.node_id,
            "state": self.state(now, former),
            "authority": self.authority or None,
            "issued": documents.format_time(self.issued),
            "not_after": documents.format_time(self.not_after),
            "names": list(self.names),
            "token": self.token,
            "revoked": None if self.revoked is None else documents.format_time(self.revoked),
            "reason": self.reason or None,
        }


def key_holders(entries: Sequence[IssuedCertificate], now: float) -> set[str]:
    """Return the ids of the nodes whose newest valid certificate marks them as CA key holders."""
    newest = {entry.node_id: entry for entry in entries if entry.is_valid(now)}
    return {node_id for node_id, entry in newest.items() if entry.holder}


def prune_expired(entries: Collection[IssuedCertificate], now: float) -> list[IssuedCertificate]:
    """Return the ledger entries without those past their retention period.

    A rejoin entry lasts as long as the node's revocation, or that would hit its renewals again.
    A node may be off for any time, so its last entry stays, to renew or to revoke it; so does the one
    before, which the node still has if a response was lost.
    """
    history: dict[str, list[IssuedCertificate]] = {}
    for one in sorted(entries, key=lambda entry: entry.issued):
        history.setdefault(one.node_id, []).append(one)
    last = {
        one.serial
        for each in history.values()
        for one in each[-2:]
        if one is each[-1] or one.revoked is None
    }
    horizon = now - RETENTION_SECONDS
    revoked = {one.node_id for one in entries if one.node_revoked and one.not_after > horizon}
    return [
        one
        for one in entries
        if one.not_after > horizon
        or one.serial in last
        or (one.token is not None and one.node_id in revoked)
    ]


class Ledger:
    """The file of issued and revoked certificates. All methods block."""

    def __init__(self, directory: DataDirectory, *, now: Callable[[], float] = clock.wall) -> None:
        self.path = directory.pki / "issued.json"
        self._lock_path = directory.pki / "issued.lock"
        self._now = now

    @contextlib.contextmanager
    def locked(self) -> Iterator[list[IssuedCertificate]]:
        """Lock the ledger and yield its entries; save changes with :meth:`write`.

        Raises as :meth:`read`, and LockedError.
        """
        with file_lock(self._lock_path):
            yield self.read()

    def read(self) -> list[IssuedCertificate]:
        """Return the ledger entries, oldest first.

        Raises CertificateError if the ledger is corrupt, and StorageFailedError if unreadable.
        """
        try:
            entries = (read_document(self.path, 1) or {}).get("issued", ())
            # Older releases wrote fewer fields.
            return [
                read_record(IssuedCertificate, {**IssuedCertificate._defaults, **entry})
                for entry in entries
            ]
        except (ValueError, TypeError) as exc:
            # Continuing without the ledger could issue a node id twice.
            raise CertificateError(
                f"cannot read the list of issued certificates {self.path}",
                why=str(exc),
                remedy="restore the file from a backup; otherwise move it elsewhere, after which duplicate node ids are no longer detected",
            ) from exc

    def write(self, entries: Sequence[IssuedCertificate]) -> None:
        """Prune and save the ledger entries. On StorageFailedError, the file is unchanged."""
        retained = [entry._asdict() for entry in prune_expired(entries, self._now())]
        write_document(self.path, {"version": 1, "issued": retained})
