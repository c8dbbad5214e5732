"""What a pool's driver learns about a guest whose requests have failed in that pool. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from novacron.record import Record

MAX_REPEATS: Final = 3
"""After so many retries in a pool that works, the fault is QEMU's own descriptor or connection."""
LOST_CACHE: Final = "the VM has no direct I/O, so its cached writes may be lost"


class DiskFault(Record):
    sizes_bytes: Mapping[str, int]
    """By volume, the writable disks that may have failed. Empty if only an ISO or a seed has."""
    is_full: bool = False
    """Whether one of them was out of space."""
    has_failed_write: bool = False
    """Whether a write or a flush may have failed for another reason."""
    has_lost_variables: bool = False
    """Whether the guest has UEFI variables that their file lacks."""
    repeats: int = 0
    """How often in a row the guest was resumed only to fail again."""
