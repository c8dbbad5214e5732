"""Makes a range of a device read as zeros, without filling a thin array. Blocking.

Nothing that a volume says about itself is believed, because a QEMU can write anywhere on its
device. Either the device guarantees the zeros, or the last thing that happens to each byte is that
it is read as zero or written as zero.
"""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
from collections.abc import Iterator
from typing import Final

from novacron.system.system_calls import punch_hole
from novacron.vm.storage.lvm.service import direct_io
from novacron.vm.storage.lvm.service.devices import Device

READ_BYTES: Final = 4 * 1024**2
PIECE_BYTES: Final = 64 * 1024
"""The unit in which data is overwritten: a cluster of qcow2."""
READS_PER_WRITE: Final = 4
UNMAPS_PER_WRITE: Final = 128
"""How many bytes that are read or unmapped count as one that is written."""
_ZEROS: Final = bytes(READ_BYTES)


class BrokenGuaranteeError(Exception):
    """A range still holds data although the device has reported it as zeroed."""


class Blanker:
    """Blanks ranges of one open volume on the device *lun*."""

    def __init__(self, descriptor: int, lun: Device, *, is_trusted: bool = True) -> None:
        self._descriptor = descriptor
        self._may_unmap = is_trusted and lun.zeroes_by_unmapping
        self._may_discard = lun.has_discard
        self.load_bytes = 0
        """What the array has had to do so far, as bytes written."""

    def blank(self, offset: int, length: int) -> None:
        """Make a range of whole pieces read as zeros, durably. Raises OSError, BrokenGuaranteeError."""
        if not self._unmap(offset, length):
            # Zeros first. A discard is only a hint, which a device may forget when it loses power.
            self._overwrite_data(offset, length)
            if self._may_discard:
                with _unless_refused():
                    direct_io.discard(self._descriptor, offset, length)
                os.fsync(self._descriptor)
                # The range may now show what it held earlier, also after a discard that failed.
                self._overwrite_data(offset, length)

    def _unmap(self, offset: int, length: int) -> bool:
        if self._may_unmap:
            self._may_unmap = False
            with _unless_refused():
                # On a block device this is no discard. It fails unless the device guarantees zeros.
                punch_hole(self._descriptor, offset, length)
                os.fsync(self._descriptor)
                self.load_bytes += length // UNMAPS_PER_WRITE
                first = direct_io.read(self._descriptor, offset, direct_io.BLOCK_BYTES)
                if not direct_io.is_zero(first):
                    raise BrokenGuaranteeError
                self._may_unmap = True
        return self._may_unmap

    def _overwrite_data(self, offset: int, length: int) -> None:
        with mmap.mmap(-1, READ_BYTES) as aligned, memoryview(aligned) as buffer:
            for start in range(offset, offset + length, READ_BYTES):
                with buffer[: min(READ_BYTES, offset + length - start)] as part:
                    self.load_bytes += len(part) // READS_PER_WRITE
                    runs = self._find_data(start, part)
                for first, end in runs:
                    direct_io.write_zeros(self._descriptor, start + first, end - first)
                    self.load_bytes += end - first
        # Even if all was zero: an interrupted wipe may have left its zeros in the array's cache.
        os.fsync(self._descriptor)

    def _find_data(self, offset: int, buffer: memoryview) -> list[tuple[int, int]]:
        """What cannot be read counts as data. Writing to a bad sector usually mends it."""
        with _unless_refused():
            if os.preadv(self._descriptor, [buffer], offset) == len(buffer):
                return data_runs(buffer)
        return [(0, len(buffer))]


def data_runs(data: memoryview) -> list[tuple[int, int]]:
    """Return the start and end of each run of pieces that are not all zeros. Pure."""
    runs: list[tuple[int, int]] = []
    if _ZEROS.startswith(data):  # Unlike a comparison of views, this is a memcmp.
        return runs
    for start in range(0, len(data), PIECE_BYTES):
        end = min(start + PIECE_BYTES, len(data))
        if not _ZEROS.startswith(data[start:end]):
            runs.append((runs.pop()[0] if runs and runs[-1][1] == start else start, end))
    return runs


@contextlib.contextmanager
def _unless_refused() -> Iterator[None]:
    """Ignore a failed request, for which there is a slower way. A locked-out host has none."""
    try:
        yield
    except OSError as exc:
        if exc.errno == errno.EBADE:
            raise
