"""The tree hash of an object: one value that both ends compute over the checksums of its chunks.

Three levels, all numbers big-endian::

    leaf  = CRC-32 of a chunk's content, 4 bytes
    group = SHA-256("novacron amst group" | the leaves of up to 1024 chunks that follow each other)
    root  = SHA-256("novacron amst root" | size, 8 bytes | chunk_bytes, 4 bytes | the groups)

An object of no bytes has no groups. ``tests/vectors/amst/tree.json`` has examples.

Every content crossed the link in a sealed frame with its checksum, so the root need not withstand a
forger: it proves that every chunk is there, in its place, in the version that the sender read last.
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
"""Up to so many leaves, a thread costs more than the hash."""


def root_of(size: int, chunk_bytes: int, leaves: array[int]) -> bytes:
    """The root of an object of *size* bytes. Raises ValueError unless each chunk has its leaf."""
    if len(leaves) != (chunks := -(-size // chunk_bytes)):
        raise ValueError(f"{len(leaves)} leaves of {chunks}")
    root = hashlib.sha256(_ROOT + size.to_bytes(8, "big") + chunk_bytes.to_bytes(4, "big"))
    for first in range(0, chunks, GROUP_CHUNKS):
        group = pack_leaves(leaves[first : first + GROUP_CHUNKS])
        root.update(hashlib.sha256(_GROUP + group).digest())
    return root.digest()


async def compute_root(size: int, chunk_bytes: int, leaves: array[int]) -> bytes:
    """:func:`root_of`, in a worker thread if the object is large."""
    if len(leaves) <= _INLINE_CHUNKS:
        return root_of(size, chunk_bytes, leaves)
    return await trio.to_thread.run_sync(root_of, size, chunk_bytes, leaves)


@lru_cache(maxsize=16)
def zero_leaf(size: int) -> int:
    """The leaf of *size* zero bytes; *size* is at most one chunk."""
    return crc32(bytes(size))
