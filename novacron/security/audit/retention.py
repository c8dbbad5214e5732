"""Audit log retention: selecting expired files so that the remainder stays verifiable.

Before a file is deleted, an ``audit.pruned`` record names it with the sequence number and hash of
its last record. The remaining log must start with a record whose ``prev`` is one of those hashes,
which exposes unauthorized deletion. The last file is never deleted.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from novacron.files import documents
from novacron.record import Record
from novacron.security.audit.files import audit_files, first_seq, last_record, tail
from novacron.security.audit.record import MAX_LINE_BYTES, parse

ACTION = "audit.pruned"
RESTARTED = "audit.restarted"

MAX_FILES_PER_PRUNE = 100
"""Each file takes about 200 bytes of the record. The rest wait for the next pass."""


class ExpiredFile(Record):
    path: Path
    last_seq: int
    last_hash: str

    def document(self) -> dict[str, Any]:
        """Return the file's name, sequence range and last hash for an ``audit.pruned`` record."""
        return {
            "file": self.path.name,
            "first_seq": first_seq(self.path),
            "last_seq": self.last_seq,
            "last_hash": self.last_hash,
        }


def find_expired(
    directory: Path, keep_files: int, keep_seconds: float, now: float
) -> tuple[list[ExpiredFile], str]:
    """Return the expired log files, oldest first, and the fault that blocks pruning, if any.

    *keep_files* limits the number of files, including the current one, and *keep_seconds* the age
    of a file's last record; 0 means no limit. Raises OSError if a file cannot be read.
    """
    files = audit_files(directory)
    old: list[ExpiredFile] = []
    for index, path in enumerate(files[:-1][:MAX_FILES_PER_PRUNE]):
        surplus = keep_files > 0 and len(files) - index > keep_files
        if not surplus and keep_seconds <= 0:
            break
        try:
            last = last_record(path, tail(path))
        except ValueError as exc:
            return old, str(exc)
        if not surplus and now - documents.parse_time(last["time"]) <= keep_seconds:
            break
        try:
            following = _read_first_record(files[index + 1])
        except ValueError as exc:
            return old, f"the first line of {files[index + 1].name} is corrupt ({exc})"
        # A restarted log breaks the chain by design, and its first record says so.
        if following["prev"] != last["hash"] and following["action"] != RESTARTED:
            return old, f"the hash chain is broken between {path.name} and {files[index + 1].name}"
        old.append(ExpiredFile(path, last["seq"], last["hash"]))
    return old, ""


def pruned_boundaries(record: dict[str, Any]) -> list[tuple[int, str]]:
    """Return the last seq and hash of each file named in an ``audit.pruned`` record."""
    if record["action"] != ACTION:
        return []
    files = record["details"].get("files")
    return [
        (file["last_seq"], file["last_hash"])
        for file in (files if isinstance(files, list) else [])
        if isinstance(file, dict)
        and isinstance(file.get("last_seq"), int)
        and isinstance(file.get("last_hash"), str)
    ]


def _read_first_record(path: Path) -> dict[str, Any]:
    with path.open("rb") as file:
        line = file.readline(MAX_LINE_BYTES)
    return parse(line.removesuffix(b"\n"))
