"""How large disks are, and where they are written. Pure."""

from __future__ import annotations

from random import Random

from novacron.units import GIB, MIB
from tests.model.disk_bytes import BLOCK_BYTES, Content

TIB = 1024 * GIB
LARGEST_BYTES = 8 * TIB
TABLE_BYTES = 512 * MIB
"""What one L2 table of qcow2 maps."""
BOUNDARIES = (
    TABLE_BYTES,
    4 * GIB,  # 32 bits of bytes
    32 * GIB,  # one cluster of a dirty bitmap
    2 * TIB,  # 32 bits of sectors
    4 * TIB,  # one cluster of the L1 table
)
_FIRST_BLOCKS = range(8)
_RACING_BLOCKS = 128


def disk_size(random: Random, largest_bytes: int) -> int:
    """Half are tiny. The others end just behind a boundary, anywhere, or at the limit."""
    if random.random() < 0.5:
        return MIB
    behind = random.choice(BOUNDARIES) + MIB
    anywhere = random.randint(1, largest_bytes // MIB) * MIB
    return min(random.choice([behind, behind, anywhere, largest_bytes]), largest_bytes)


def least_large_bytes(largest_bytes: int) -> int:
    """From this size on, a disk counts as large."""
    return min(TIB, largest_bytes)


def large_disk_size(random: Random, largest_bytes: int) -> int:
    while (size_bytes := disk_size(random, largest_bytes)) < least_large_bytes(largest_bytes):
        pass
    return size_bytes


def _blocks_before_boundaries(size_bytes: int) -> list[int]:
    last_table = (size_bytes - 1) // TABLE_BYTES * TABLE_BYTES
    inside = {one for one in (*BOUNDARIES, last_table) if 0 < one < size_bytes}
    return [one // BLOCK_BYTES - 1 for one in sorted(inside)]


def blocks_to_write(random: Random, content: Content) -> range:
    """Those of one write. Most places recur, so that a write hides an earlier one in another file."""
    count = content.size_bytes // BLOCK_BYTES
    near = [range(index, index + 1) for index in (*_FIRST_BLOCKS, count - 1)]
    if not (before := _blocks_before_boundaries(content.size_bytes)):
        return random.choice(near)
    across = [range(index, index + 2) for index in before]
    again = [range(index, index + 1) for index, _ in content.blocks]
    anywhere = random.randrange(count)
    kinds = [near, near[-1:], across, across, again or across, [range(anywhere, anywhere + 1)]]
    return random.choice(random.choice(kinds))


def racing_blocks(random: Random, size_bytes: int) -> list[int]:
    """Those that the guest writes during a task: all of a tiny disk, and a sample of a large one."""
    count = size_bytes // BLOCK_BYTES
    beside = [index + side for index in _blocks_before_boundaries(size_bytes) for side in (0, 1)]
    sample = random.sample(range(count), min(count, _RACING_BLOCKS if not beside else 16))
    return sorted({*_FIRST_BLOCKS, count - 1, *beside, *sample})
