"""The tree hash of an object, which both ends compute over its chunk checksums.

Three levels, all numbers big-endian::

    leaf  = CRC-32 of a chunk's content, 4 bytes
    group = SHA-256("novacron amst group" | the leaves of up to 1024 chunks that follow each other)
    root  = SHA-256("novacron amst root" | size, 8 bytes | chunk_bytes, 4 bytes | the groups)

An empty object has no groups. ``tests/vectors/amst/tree.json`` has examples.

Frames are already authenticated, so the root need not resist forgery: it proves that every chunk is
present, in place, and in the version that the sender last read.
"""

from __future__ import annotations

import hashlib
from array import array
from functools import lru_cache
from typing import Final
from zlib import crc32

import trio

from novacron.dwcp.runs import pack_leaves

GROUP_CHUNKS: Final = 1024
ROOT_BYTES: Final = 32
_GROUP: Final = b"novacron amst group"
_ROOT: Final = b"novacron amst root"
_INLINE_CHUNKS: Final = 4096
"""Up to this many leaves, a thread costs more than the hash."""


def tree_hash(size: int, chunk_bytes: int, leaves: array[int]) -> bytes:
    """Compute an object's tree hash; raise ValueError unless there is one leaf per chunk."""
    if len(leaves) != (chunks := -(-size // chunk_bytes)):
        raise ValueError(f"got {len(leaves)} checksums for {chunks} chunks")
    root = hashlib.sha256(_ROOT + size.to_bytes(8, "big") + chunk_bytes.to_bytes(4, "big"))
    for first in range(0, chunks, GROUP_CHUNKS):
        group = pack_leaves(leaves[first : first + GROUP_CHUNKS])
        root.update(hashlib.sha256(_GROUP + group).digest())
    return root.digest()


async def compute_root(size: int, chunk_bytes: int, leaves: array[int]) -> bytes:
    """Compute an object's tree hash, in a worker thread if the object is large."""
    if len(leaves) <= _INLINE_CHUNKS:
        return tree_hash(size, chunk_bytes, leaves)
    return await trio.to_thread.run_sync(tree_hash, size, chunk_bytes, leaves)


@lru_cache(maxsize=16)
def zero_leaf(size: int) -> int:
    """Return the CRC-32 of *size* zero bytes, at most one chunk."""
    return crc32(bytes(size))
