"""The audit log head: the sequence number and hash of the last record, stored separately.

Without it, truncating the log would leave a valid chain. The file has two checksummed slots,
written alternately in place: a crash corrupts at most one, and an append costs one fdatasync
instead of the three needed to replace the file.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from novacron.durable import write_durably
from novacron.files import documents
from novacron.record import Record
from novacron.security.storage import read_record

SLOT_BYTES = 512
"""A disk sector, which is written whole or not at all."""


class HeadSlot(Record):
    generation: int
    seq: int
    hash: str


class AuditHead:
    """The audit log's head file. Methods block; the caller must hold the audit log lock."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> HeadSlot | None:
        """Return the newest valid slot of the head file, or None if the file does not exist.

        Raises ValueError if both slots are corrupt, and OSError if the file cannot be read.
        """
        try:
            data = self.path.read_bytes()
        except FileNotFoundError:
            return None
        found = []
        for start in (0, SLOT_BYTES):
            with contextlib.suppress(ValueError):
                found.append(read_record(HeadSlot, documents.decode(data[start:][:SLOT_BYTES])))
        if not found:
            raise ValueError("both slots of the audit log head are corrupt")
        return max(found, key=lambda slot: (slot.seq, slot.generation))

    def write(self, generation: int, seq: int, hash: str) -> None:
        """Write the slot for *generation* and sync it to disk. Raises OSError on failure."""
        slot = documents.encode(HeadSlot(generation, seq, hash)._asdict()).ljust(SLOT_BYTES)
        try:
            descriptor = os.open(self.path, os.O_WRONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            write_durably(self.path, slot + slot)
            return
        try:
            os.pwrite(descriptor, slot, (generation % 2) * SLOT_BYTES)
            os.fdatasync(descriptor)
        finally:
            os.close(descriptor)
