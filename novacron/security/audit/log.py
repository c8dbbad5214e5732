"""The append-only, hash-chained audit log.

Records go to ``audit/audit-<first sequence number>.jsonl``, rotated by size; the head is in
``secrets/audit.head``. An append returns once its record is durable, so callers record first and
act afterwards. Appends that arrive during a write are batched into the next one.

The chain detects tampering by anyone who cannot rewrite the whole log. A rewrite by root is
detected only against a hash stored elsewhere: ``novacron.cluster.anchoring.checkpointer`` stores it
in the shared database, and ``novacron audit verify`` prints it.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Literal

from novacron.data_directory import DataDirectory
from novacron.durable import fsync_directory
from novacron.files import documents
from novacron.files.disk_full import has_been_ready, is_disk_full
from novacron.files.disk_reserve import REMEDY, WRITE_RETRIES, make_room
from novacron.observe import Counter
from novacron.pacing import clock
from novacron.security.access.policy import FREES_SPACE
from novacron.security.audit.denials import DenialBudget
from novacron.security.audit.head import AuditHead
from novacron.security.audit.record import GENESIS, AuditEntry, seal
from novacron.security.audit.recovery import AuditPosition, recover
from novacron.security.audit.retention import ACTION as PRUNED
from novacron.security.audit.retention import find_expired
from novacron.security.errors import (
    AuditUnavailableError,
    LockedError,
    StorageFailedError,
    storage_failure,
)
from novacron.security.storage import disk_errors, file_lock

if TYPE_CHECKING:
    import trio

    from novacron.config.schema import SecuritySettings

MAX_PENDING_RECORDS = 10_000  # at about 70 µs per record, 0.7 s of disk writes

_LOG = logging.getLogger("novacron.security")
_RECORDS = Counter("novacron_audit_records_total", "Records written to the audit log.")
_FAILURES = Counter("novacron_audit_failures_total", "Audit records that could not be written.")


class _PendingRecord:
    __slots__ = ("entry", "error", "written")

    def __init__(self, entry: AuditEntry) -> None:
        self.entry = entry
        self.written = False
        self.error: StorageFailedError | None = None

    @property
    def frees_space(self) -> bool:
        fields = self.entry.fields
        return fields["action"] in FREES_SPACE and fields["outcome"] != "denied"


class AuditLog:
    """A node's audit log. A file lock serializes appends from multiple processes."""

    def __init__(
        self,
        directory: DataDirectory,
        max_bytes: int = 64 * 1024**2,
        on_failure: Literal["stop", "continue"] = "stop",
        *,
        keep_files: int = 0,
        keep_days: int = 0,
        now: Callable[[], float] = clock.wall,
    ) -> None:
        """Configure the log; see :func:`retention.find_expired` for the retention arguments."""
        self.directory = directory.audit
        self.head = AuditHead(directory.secrets / "audit.head")
        self._data = directory
        self._lock_path = directory.audit / "lock"
        self._max_bytes = max_bytes
        self._on_failure = on_failure
        self._keep_files = keep_files
        self._keep_days = keep_days
        self._now = now
        self._write_lock: trio.Lock | None = None
        self._waiting: list[_PendingRecord] = []
        self._position: AuditPosition | None = None
        self._descriptor = -1
        self._lost = 0
        self._deferred: list[AuditEntry] = []
        self._recovery_warnings: list[str] = []
        self._prune_blocker = ""
        self._denials = DenialBudget()
        self.failure = ""
        """Why the last append failed; empty while the log can be written."""

    @classmethod
    def from_settings(
        cls,
        settings: SecuritySettings,
        directory: DataDirectory,
        now: Callable[[], float] = clock.wall,
    ) -> AuditLog:
        """Create the audit log from the security settings."""
        limits = {"keep_files": settings.audit_keep_files, "keep_days": settings.audit_keep_days}
        return cls(
            directory, settings.audit_max_bytes, settings.audit_on_failure, now=now, **limits
        )

    def open_blocking(self) -> list[str]:
        """Open the audit log, repair crash damage, and return any warnings.

        A tampered log is preserved as evidence and continued in a new file whose first record
        reports it. Raises StorageFailedError on a disk error if ``audit_on_failure`` is ``stop``,
        unless the disk is merely full: every append then repeats the repair first, or is refused.
        """
        try:
            with file_lock(self._lock_path):
                return self._recover_end_position()
        except (OSError, StorageFailedError, LockedError) as exc:
            failure = self._record_failure(exc, 0)
            if self._on_failure == "continue":
                consequence = "continuing without it"
            elif is_disk_full(exc) and has_been_ready(self._data):
                consequence = "changes are refused until there is space"
            else:
                raise failure from exc
            return [
                *self._recovery_warnings,
                f"Cannot write the audit log ({failure}); {consequence}.",
            ]

    def close_blocking(self) -> None:
        """Close the current log file; the next append reopens the log."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
        self._position = None

    async def append(
        self,
        action: str,
        actor: str,
        target: str = "",
        outcome: str = "success",
        source: str = "",
        details: Mapping[str, Any] | None = None,
    ) -> None:
        """Durably record that *actor* did, or is about to do, *action* to *target*.

        Args:
          action: A dotted name such as ``token.create``.
          actor: ``token:<id>``, ``node:<id>``, ``system`` or ``cli:<user>``.
          outcome: ``started``, then ``success``, ``denied`` or ``failure``.
          source: The client address; empty for the node itself.
          details: JSON values; registered secrets are redacted.

        Raises:
          AuditUnavailableError: The write failed and ``audit_on_failure`` is ``stop``. The caller
            must not perform the action.
          AuditRecordError: *details* is not JSON-serializable.
        """
        import trio

        if self._write_lock is None:
            self._write_lock = trio.Lock()
        pending = _PendingRecord(
            self._build_redacted_entry(action, actor, target, outcome, source, details)
        )
        if len(self._waiting) >= MAX_PENDING_RECORDS:
            self.failure = f"{MAX_PENDING_RECORDS} records are already waiting to be written"
            self._raise_if_policy_is_stop(
                AuditUnavailableError("cannot write the audit log", why=self.failure)
            )
            return
        await trio.lowlevel.checkpoint_if_cancelled()
        self._waiting.append(pending)
        try:
            async with self._write_lock:
                if not pending.written and pending.error is None:
                    batch, self._waiting = self._waiting, []
                    try:
                        await trio.to_thread.run_sync(self._write, batch)
                    except trio.Cancelled:
                        # Cancelled before any write: requeue the batch for the other callers.
                        self._waiting = batch + self._waiting
                        raise
        except trio.Cancelled:
            # The cancelled caller will not perform the action. A record already being written
            # stays: an extra record is safer than a missing one.
            if pending in self._waiting:
                self._waiting.remove(pending)
            raise
        if pending.error is not None:
            self._raise_if_policy_is_stop(pending.error)

    def defer(self, action: str, actor: str, target: str, details: Mapping[str, Any]) -> None:
        """Keep the record of an event that :meth:`append` failed on, to write it before the next."""
        self._deferred.append(
            self._build_redacted_entry(action, actor, target, "success", "", details)
        )

    async def retry(self) -> None:
        """Retry writing to a failed audit log, so that an idle node also clears :attr:`failure`."""
        import trio

        if self._write_lock is None:
            self._write_lock = trio.Lock()
        async with self._write_lock:
            if self.failure:
                await trio.to_thread.run_sync(self._write, [])

    async def append_denied(
        self,
        action: str,
        actor: str,
        target: str,
        source: str,
        details: Mapping[str, Any] | None = None,
    ) -> None:
        """Record an access denial, or only count it if the denial budget is exhausted.

        Raises AuditUnavailableError like :meth:`append`; the request is still denied.
        """
        await self.flush_denials()
        if self._denials.admit(source, clock.monotonic()):
            await self.append(action, actor, target, "denied", source, details)

    async def flush_denials(self) -> None:
        """Write the summary of suppressed denials if due; if that raises, carry the count over."""
        now = clock.monotonic()
        if not self._denials.is_summary_due(now):
            return
        summary = self._denials.pop_summary()
        try:
            await self.append("audit.denials", "system", "audit", "denied", "", summary)
        except BaseException:
            self._denials.requeue_summary(summary, now)
            raise

    def append_blocking(
        self,
        action: str,
        actor: str,
        target: str = "",
        outcome: str = "success",
        source: str = "",
        details: Mapping[str, Any] | None = None,
    ) -> None:
        """Append an audit record without an event loop, for the CLI; see :meth:`append`."""
        pending = _PendingRecord(
            self._build_redacted_entry(action, actor, target, outcome, source, details)
        )
        self._write([pending])
        if pending.error is not None:
            self._raise_if_policy_is_stop(pending.error)

    def flush_denials_blocking(self) -> None:
        """Write the summary of suppressed denials immediately, for shutdown."""
        if self._denials.suppressed:
            self.append_blocking(
                "audit.denials", "system", "audit", "denied", details=self._denials.pop_summary()
            )

    def prune_blocking(self) -> None:
        """Delete audit log files past the retention limits. Raises StorageFailedError."""
        with disk_errors("remove old files from", self.directory), file_lock(self._lock_path):
            if self._is_position_stale():
                self._recover_end_position()
            self._prune()

    def status(self) -> dict[str, Any]:
        """Return the last record's number and hash, any write failure, and the lost count."""
        position = self._position
        return {
            "last_seq": position.seq if position else None,
            "last_hash": position.hash if position else None,
            "failure": self.failure,
            "lost": self._lost,
            "kept_though_old": self._prune_blocker,
        }

    def _build_redacted_entry(
        self,
        action: str,
        actor: str,
        target: str,
        outcome: str,
        source: str,
        details: Mapping[str, Any] | None,
    ) -> AuditEntry:
        from novacron.log.redaction import mask

        return AuditEntry(
            documents.format_time(self._now()),
            # Action and outcome are fixed terms and are not redacted: a weak password equal to one
            # would make all such records unsearchable.
            action,
            mask(actor),
            mask(target),
            outcome,
            mask(source),
            _redact_recursively(dict(details or {}), mask),
        )

    def _raise_if_policy_is_stop(self, error: Exception) -> None:
        """Raise AuditUnavailableError for a failed write if ``audit_on_failure`` is ``stop``."""
        if self._on_failure == "stop":
            remedy = f"free space on the disk of {self.directory} or repair it; until then changes are refused (audit_on_failure: continue allows them); see the runbook audit-broken"
            if is_disk_full(error):
                remedy = f"stop what fills the disk of {self.directory}, and free space: {REMEDY}"
            raise AuditUnavailableError(
                "cannot write the audit log",
                why=self.failure,
                remedy=remedy,
                key="security.audit_on_failure",
            ) from error

    def _write(self, batch: list[_PendingRecord]) -> None:
        """Write a batch of records, setting ``written`` or ``error`` on each instead of raising."""
        try:
            if any(pending.frees_space for pending in batch):
                self._append_with_reserve(batch)
            else:
                self._append(batch)
        except (OSError, StorageFailedError, LockedError) as exc:
            failure = self._record_failure(exc, len(batch))
            for pending in batch:
                pending.error = failure
            return
        except BaseException as exc:
            for pending in batch:
                pending.error = StorageFailedError("cannot write the audit log", why=repr(exc))
            raise
        if self.failure:
            _LOG.warning("the audit log is writable again")
            self.failure = ""
        for pending in batch:
            pending.written = True
        _RECORDS.inc(by=len(batch))

    def _append_with_reserve(self, batch: list[_PendingRecord]) -> None:
        for retries_left in reversed(range(WRITE_RETRIES + 1)):
            # Even if the record fits: the action that follows needs a little space too.
            make_room(self._data)
            try:
                self._append(batch)
                break
            except (OSError, StorageFailedError) as exc:
                if not (retries_left and is_disk_full(exc)):
                    raise
                self.close_blocking()

    def _append(self, batch: list[_PendingRecord]) -> None:
        with file_lock(self._lock_path):
            if self._is_position_stale():
                self._recover_end_position()
            entries = [pending.entry for pending in batch]
            if self._lost:
                entries.insert(0, self._build_system_entry("audit.lost", {"records": self._lost}))
            entries = entries or [
                self._build_system_entry("audit.resumed", {"after": self.failure})
            ]
            before = self._position.path if self._position else None
            deferred = list(self._deferred)
            self._write_entries_durably(deferred + entries)
            del self._deferred[: len(deferred)]
            self._lost = 0
            if before is not None and self._position and self._position.path != before:
                self._prune_after_rotation()

    def _is_position_stale(self) -> bool:
        """Return whether the cached end position no longer matches the log on disk."""
        position = self._position
        if position is None or position.path is None or position.fresh:
            return True
        try:
            slot = self.head.read()
            size = os.stat(position.path).st_size
        except (OSError, ValueError):
            return True
        # Stat the path, not the descriptor: writes to a deleted file would succeed and be lost.
        return (
            slot is None
            or (slot.seq, slot.hash) != (position.seq, position.hash)
            or size != position.size
        )

    def _recover_end_position(self) -> list[str]:
        self.close_blocking()
        position, warnings, events = recover(self._data, self.head)
        self._position, self._recovery_warnings = position, warnings
        if events:
            self._write_entries_durably(
                [self._build_system_entry(action, details) for action, details in events]
            )
        return warnings

    def _build_system_entry(self, action: str, details: dict[str, Any]) -> AuditEntry:
        return AuditEntry(
            documents.format_time(self._now()), action, "system", "audit", "success", "", details
        )

    def _write_entries_durably(self, entries: list[AuditEntry]) -> None:
        position = self._position
        if position is None:
            raise StorageFailedError("cannot write the audit log", why="the log is not open")
        lines = []
        seq, hash = position.seq, position.hash
        for entry in entries:
            seq += 1
            line, hash = seal(entry, seq, hash)
            lines.append(line)
        data = b"".join(lines)
        if position.generation == 0 and position.seq == 0:
            # From now on, a missing head means that it was deleted.
            self.head.write(0, 0, GENESIS)
        path, size = position.path, position.size
        if path is None or position.fresh or (size and size + len(data) > self._max_bytes):
            path, size = self.directory / f"audit-{position.seq + 1:012d}.jsonl", 0
            self.close_blocking()
        if self._descriptor < 0:
            self._descriptor = os.open(
                path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600
            )
            if size == 0:
                fsync_directory(self.directory)
        try:
            view = memoryview(data)
            while view:
                view = view[os.write(self._descriptor, view) :]
            os.fdatasync(self._descriptor)
        except OSError:
            # Drop the partial line, or the next record would be appended to it.
            with contextlib.suppress(OSError):
                os.ftruncate(self._descriptor, size)
            raise
        generation = position.generation + 1
        self.head.write(generation, seq, hash)
        self._position = AuditPosition(path, size + len(data), seq, hash, generation)

    def _prune_after_rotation(self) -> None:
        try:
            self._prune()
        except (OSError, StorageFailedError) as exc:
            # The records are written; hourly maintenance retries and reports the failure.
            _LOG.warning("cannot remove expired audit log files: %s", exc)

    def _prune(self) -> None:
        """Delete expired audit log files. The caller must hold the lock."""
        if self._keep_files <= 0 and self._keep_days <= 0:
            return
        old, blocker = find_expired(
            self.directory, self._keep_files, self._keep_days * 86400.0, self._now()
        )
        if old:
            # Record first: a file that is recorded as pruned but still exists is harmless.
            files = [file.document() for file in old]
            self._write_entries_durably([self._build_system_entry(PRUNED, {"files": files})])
            for file in old:
                file.path.unlink()
            fsync_directory(self.directory)
            _LOG.info("removed expired audit log files", extra={"files": len(old)})
        if blocker and blocker != self._prune_blocker:
            _LOG.warning(
                "expired audit log files were not removed because the log was modified: %s; run `novacron audit verify` and move the corrupt files elsewhere",
                blocker,
            )
        self._prune_blocker = blocker

    def _record_failure(
        self, exc: OSError | StorageFailedError | LockedError, records: int
    ) -> StorageFailedError:
        """Close the log, note a write failure that affects *records* records, and return it."""
        self.close_blocking()
        failure = (
            exc
            if isinstance(exc, StorageFailedError)
            else storage_failure("write to", self.directory, exc)
            if isinstance(exc, OSError)
            else StorageFailedError("cannot write the audit log", why=f"{exc.what}: {exc.why}")
        )
        if failure is not exc:
            failure.__cause__ = exc
        if not self.failure and self._on_failure == "continue":
            # With `stop`, callers report the error. Otherwise log it here, once per outage.
            _LOG.error(
                "cannot write the audit log; records are lost until it is writable again",
                extra={"why": failure.why, "path": str(self.directory)},
            )
        self.failure = failure.why or failure.what
        if self._on_failure == "continue":
            self._lost += records
        _FAILURES.inc(by=records)
        return failure


def _redact_recursively(value: Any, mask: Callable[[str], str]) -> Any:
    if isinstance(value, str):
        return mask(value)
    if isinstance(value, dict):
        return {
            mask(name) if isinstance(name, str) else name: _redact_recursively(inner, mask)
            for name, inner in value.items()
        }
    if isinstance(value, list | tuple):
        return [_redact_recursively(inner, mask) for inner in value]
    return value
