"""What a copy of a disk involves, as its pool's driver estimates it."""

from __future__ import annotations

from novacron.record import Record

SPARSE_FACTOR = 256
"""QEMU copies data faster than the node does, which makes up for this many zeroes a byte."""


class DiskSurvey(Record):
    data_bytes: int = 0
    packed_bytes: int = 0
    """The size of that data once it is compressed."""
    zero_bytes: int = 0
    """What QEMU's mirror job would overwrite with zeroes."""
    mapped_bytes: int = 0
    """How much of the disk has qcow2 tables, which a copy must read."""

    @property
    def is_mostly_zeroes(self) -> bool:
        """Whether QEMU would spend more time on the zeroes than it gains on the data."""
        return self.zero_bytes > SPARSE_FACTOR * self.data_bytes
