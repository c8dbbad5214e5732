"""Decides whether each offered entry is skipped, resumed or started, and commits files."""

from __future__ import annotations

import contextlib
from typing import Final

from novacron.dwcp.amst.transfers import targets
from novacron.dwcp.amst.transfers.deduplication import Deduplication
from novacron.dwcp.amst.transfers.incoming_file import IncomingFile
from novacron.dwcp.amst.transfers.messages import Entry
from novacron.dwcp.amst.transfers.paths import PathHandle, validate_path
from novacron.dwcp.amst.transfers.store import TransferLedger, file_version, saving_state
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.errors import (
    MessageError,
    SourceChangedError,
    TransferRefusedError,
    to_novacron_error,
)
from novacron.dwcp.link import validate_size
from novacron.errors import NovaCronError

MAX_DIRECTORIES: Final = 1_000_000
"""Per transfer; their modes and times stay in memory until the end."""


class DestinationFiles:
    """The destination files of one attempt, below *place*. All methods block."""

    def __init__(
        self, transfer: Transfer, place: PathHandle, ledger: TransferLedger, dedup: Deduplication
    ) -> None:
        self._transfer = transfer
        self._place = place
        self._ledger = ledger
        self._dedup = dedup
        self._directory = transfer.context.incoming.state_directory(transfer.record.id)
        self._created: dict[str, tuple[int, int]] = {}
        """Mode and mtime of the directories that this transfer created, by path."""

    def close(self) -> None:
        self._place.close()
        self._ledger.close()

    def prepare(
        self, entries: list[Entry], pending: int
    ) -> list[IncomingFile | NovaCronError | None]:
        """Return for each entry its incoming file, an error, or None if it can be skipped.

        *pending* is the disk space in bytes that other files still need.
        """
        found: list[IncomingFile | NovaCronError | None] = []
        fresh = []
        for entry in entries:
            file, path = None, self._destination_path_of(entry.path)
            try:
                with self._place.open_below(path) as below:
                    if entry.kind == "dir":
                        self._create_directory(entry, path, below)
                    elif file := self._skip_resume_or_create_file(entry, path, below, pending):
                        pending += file.pending_bytes
                        if file.journal is None:
                            fresh.append((path, file.subject.identity))
                found.append(file)
            except Exception as exc:
                found.append(to_novacron_error(exc, f"preparing {entry.path!r}"))
        if fresh:
            with saving_state(self._directory):
                self._ledger.record_opened(fresh)
        return found

    def _destination_path_of(self, path: str) -> str:
        if not self._place.name or validate_path(path):  # `open_below` refuses a bad path
            return path
        return "/".join((self._place.name, *path.split("/")[1:]))

    def _create_directory(self, entry: Entry, path: str, place: PathHandle) -> None:
        if len(self._created) >= MAX_DIRECTORIES:
            raise MessageError(f"the peer sent more than {MAX_DIRECTORIES} directories")
        if not targets.is_directory(place):
            with saving_state(self._directory):
                self._ledger.record_created(path)
        targets.create_directory(place)
        if self._ledger.has_created_directory(path):  # leave existing directories unchanged
            self._created[path] = entry.mode, entry.mtime_ns

    def _skip_resume_or_create_file(
        self, entry: Entry, path: str, place: PathHandle, pending: int
    ) -> IncomingFile | None:
        if fault := validate_size(entry.size, entry.chunk_bytes):
            raise TransferRefusedError(f"cannot receive {path!r}", why=fault)
        transfer, ledger = self._transfer, self._ledger
        version = file_version(entry.size, entry.mtime_ns)
        existing = targets.stat_destination(place)
        is_same = existing == (entry.size, entry.mtime_ns)
        # A transfer may always overwrite a file that it wrote itself, unless that has changed since.
        own = existing is not None and (
            ledger.has_finished_file(path, file_version(*existing))
            or (is_same and ledger.has_finished_file(path, entry.identity))  # first-release format
        )
        if is_same and (own or self._is_unchanged(entry, place)):
            targets.remove_partial_file(place, transfer.id)
            return None
        overwrite = transfer.options.overwrite or own
        opened = ledger.opened.get(path)
        if opened in (version.hex(), entry.identity.hex()):
            if part := targets.open_partial_file(place, transfer.id, entry.size):
                file = IncomingFile(transfer, entry, path, part, bytes.fromhex(opened), overwrite)
                if file.read_journal():
                    return file
                file.close()
        elif opened and transfer.options.on_change == "refuse" and not transfer.record.again:
            raise SourceChangedError(
                f"{path!r} has changed since the transfer began",
                why="its size or modification time differs",
                remedy="send the file again, from a snapshot if it is being written to, or set on_change: restart",
            )
        transfer.context.reserve.check(place, pending + (0 if entry.sparse else entry.size))
        part = targets.create_partial_file(place, transfer.id, entry.size, overwrite=overwrite)
        file = IncomingFile(transfer, entry, path, part, version, overwrite)
        file.remove_journal()
        self._dedup.label_tenant(part.descriptor)
        return file

    def _is_unchanged(self, entry: Entry, place: PathHandle) -> bool:
        """Return whether an existing file with the same size and mtime can be skipped.

        Whole-second mtimes never match: archives and build tools reuse them across versions.
        """
        return (
            self._transfer.options.overwrite
            and entry.mtime_ns % 1_000_000_000 != 0
            and targets.reuse_file(place, entry.mode, self._dedup.may_read)
        )

    def commit(self, whole: list[IncomingFile]) -> dict[IncomingFile, NovaCronError]:
        """Rename complete files into place and close them; return the failures."""
        failures: dict[IncomingFile, NovaCronError] = {}
        versions = []
        for file in whole:
            try:
                mtime_ns = file.part.set_attributes(file.entry.mode, file.entry.mtime_ns)
                versions.append((file.path, file_version(file.entry.size, mtime_ns)))
            except Exception as exc:
                failures[file] = to_novacron_error(exc, f"finishing {file.path!r}")
        try:
            with saving_state(self._directory):
                self._ledger.record_finished(versions)
        except NovaCronError as exc:
            failures = dict.fromkeys(whole, exc)
        for file in whole:
            try:
                if file not in failures:
                    file.commit()
            except Exception as exc:
                failures[file] = to_novacron_error(exc, f"finishing {file.path!r}")
            finally:
                file.close()
        with contextlib.suppress(OSError):
            self._ledger.record_removed([file.path for file in whole if file not in failures])
        return failures

    def abandon(self, file: IncomingFile) -> None:
        """Remove the partial file and journal of a file that arrived corrupt."""
        with contextlib.suppress(NovaCronError):
            file.part.abandon()
        file.remove_journal()
        file.close()
        with saving_state(self._directory):
            self._ledger.record_removed([file.path])

    def finish_directories(self) -> None:
        """Set mode and mtime of the new directories; raises TargetWriteError, PathDeniedError."""
        # Innermost first: a parent's new mode may forbid entering it.
        for path, (mode, mtime_ns) in reversed(self._created.items()):
            with self._place.open_below(path) as below:
                targets.finish_directory(below, mode, mtime_ns)
