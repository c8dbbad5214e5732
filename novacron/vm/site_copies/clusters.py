"""The units in which a copy is compared, verified and stored. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import Final

from novacron.record import Record
from novacron.units import GIB, KIB

BLOCK_BYTES: Final = 4 * KIB
"""What travels and is stored: the block of a guest's file system."""
CLUSTER_BLOCKS: Final = 16
CLUSTER_BYTES: Final = CLUSTER_BLOCKS * BLOCK_BYTES
"""What a dirty bitmap tracks, and what has a SHA-256."""
GROUP_CLUSTERS: Final = 4
"""What a survey compares with one digest."""
SPAN_BYTES: Final = GIB
"""What one survey covers."""
SPAN_CLUSTERS: Final = SPAN_BYTES // CLUSTER_BYTES
SPAN_GROUPS: Final = SPAN_CLUSTERS // GROUP_CLUSTERS
ALL_BLOCKS: Final = (1 << CLUSTER_BLOCKS) - 1
HINT_BYTES: Final = 8
GROUP_DIGEST_BYTES: Final = 16
ANCHOR_BLOCKS: Final = 8
"""One in this many blocks is an anchor by chance, which alone would miss most small files."""
_PADDING: Final = bytes(16)

ZERO_BLOCK: Final = bytes(BLOCK_BYTES)
ZERO_CLUSTER: Final = bytes(CLUSTER_BYTES)
ZERO_DIGEST: Final = sha256(ZERO_CLUSTER).digest()


class Cluster(Record):
    number: int
    content: bytes  # padded with zeros at the end of a disk
    digest: bytes


def cluster_digest(content: bytes) -> bytes:
    return ZERO_DIGEST if content == ZERO_CLUSTER else sha256(content).digest()


def group_digest(digests: Iterable[bytes]) -> bytes:
    """Digest a group's clusters; those past the end of a disk may be left out."""
    joined = b"".join(digests)
    missing = GROUP_CLUSTERS - len(joined) // len(ZERO_DIGEST)
    return sha256(joined + ZERO_DIGEST * missing).digest()[:GROUP_DIGEST_BYTES]


def hint_of(salt: bytes, block: bytes) -> bytes:
    """Return a block's short hash, or nothing for zeros. No guest knows *salt* to make two alike.

    The last block of a file, which ends in zeros, always gets a hint that :func:`is_anchor`.
    """
    if not block.endswith(_PADDING):
        return sha256(salt + block).digest()[:HINT_BYTES]
    if block == ZERO_BLOCK:
        return b""
    digest = sha256(salt + block).digest()
    return digest[: HINT_BYTES - 1] + bytes([digest[HINT_BYTES - 1] & -ANCHOR_BLOCKS])


def is_anchor(hint: bytes) -> bool:
    """Return whether a block is indexed. The others are found beside such a block."""
    return bool(hint) and hint[-1] % ANCHOR_BLOCKS == 0


def hints_of(salt: bytes, content: bytes) -> list[bytes]:
    return [hint_of(salt, block) for block in blocks_of(content)]


def blocks_of(content: bytes) -> list[bytes]:
    return [content[at : at + BLOCK_BYTES] for at in range(0, len(content), BLOCK_BYTES)]


def mask_of(flags: Iterable[object]) -> int:
    return sum(1 << place for place, flag in enumerate(flags) if flag)


def places_in(mask: int) -> list[int]:
    return [place for place in range(CLUSTER_BLOCKS) if mask >> place & 1]


def cluster_count(size_bytes: int) -> int:
    return -(-size_bytes // CLUSTER_BYTES)


def span_count(size_bytes: int) -> int:
    return -(-cluster_count(size_bytes) // SPAN_CLUSTERS)


def clusters_in(offset: int, length: int) -> range:
    return range(offset // CLUSTER_BYTES, cluster_count(offset + length))


def groups_in(offset: int, length: int) -> range:
    within = clusters_in(offset, length)
    return range(within.start // GROUP_CLUSTERS, -(-within.stop // GROUP_CLUSTERS))


def spans_in(offset: int, length: int) -> range:
    return range(offset // SPAN_BYTES, span_count(offset + length))


def count_by_span(offset: int, length: int) -> Iterator[tuple[int, int]]:
    """Yield each span of a range, and how many of its clusters the range touches."""
    within = clusters_in(offset, length)
    for span in spans_in(offset, length):
        whole = clusters_of_span(span)
        yield span, min(within.stop, whole.stop) - max(within.start, whole.start)


def clusters_of_span(span: int) -> range:
    return range(span * SPAN_CLUSTERS, (span + 1) * SPAN_CLUSTERS)


def clusters_of_group(group: int) -> range:
    return range(group * GROUP_CLUSTERS, (group + 1) * GROUP_CLUSTERS)


def runs_of(numbers: Iterable[int]) -> Iterator[range]:
    """Join ascending numbers into ranges."""
    start = stop = 0
    for number in numbers:
        if number != stop:
            if stop > start:
                yield range(start, stop)
            start = number
        stop = number + 1
    if stop > start:
        yield range(start, stop)
