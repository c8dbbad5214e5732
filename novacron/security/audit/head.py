"""The head of the audit log: number and hash of its last record, kept in another directory.

Without it, cutting records off the end would leave a valid chain. The file has two slots, written
in turn and in place, each with a checksum: a crash spoils at most the one being written, and an
append costs one fdatasync here instead of the three that replacing the file takes.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from novacron import documents
from novacron.durable import write_durably
from novacron.record import Record
from novacron.security.storage import read_record

SLOT_BYTES = 512
"""A disk sector, which is written whole or not at all."""


class HeadSlot(Record):
    generation: int
    seq: int
    hash: str


class AuditHead:
    """The head file. Blocks; the caller holds the audit log's lock."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> HeadSlot | None:
        """The newest slot that holds; None when there is no file.

        Raises:
          ValueError: no slot holds.
          OSError: it cannot be read.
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
            raise ValueError("both halves of the audit log's head are damaged")
        return max(found, key=lambda slot: (slot.seq, slot.generation))

    def write(self, generation: int, seq: int, hash: str) -> None:
        """Raises ``OSError``."""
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
