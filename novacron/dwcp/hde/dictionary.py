"""The file format of zstd message dictionaries; see ``docs/reference/peer-requests.md``.

zstd accepts a truncated or modified dictionary and decodes garbage, so files have a length and
SHA-256.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from novacron.dwcp.hde.errors import DictionaryError
from novacron.record import Record

MAGIC: Final = b"NCZD"
FORMAT: Final = 1
HEADER: Final = struct.Struct(">4sBxHI32s")
"""Magic, format, padding, id, dictionary size and SHA-256."""
ZSTD_MAGIC: Final = b"\x37\xa4\x30\xec"  # RFC 8878, section 5
MAX_BYTES: Final = 256 * 1024
"""Bounds what is read; dictionaries beyond a few tens of KiB gain nothing."""
SHIPPED: Final = Path(__file__).parent / "dictionaries"
FIRST_RETRAINED_ID: Final = 0x8000
"""Operator-trained ids start here and derive from the content; digests resolve collisions."""
KEY: Final = "dwcp.hde.dictionary"


class ZstdDictionary(Record):
    id: int
    digest: bytes  # SHA-256
    content: bytes  # the raw zstd dictionary
    path: str

    @property
    def is_operator_trained(self) -> bool:
        return self.id >= FIRST_RETRAINED_ID


def retrained_id(content: bytes) -> int:
    """Derive the id of an operator-trained dictionary from its content."""
    return FIRST_RETRAINED_ID | int.from_bytes(hashlib.sha256(content).digest()[:2], "big")


def serialize_dictionary(id: int, content: bytes) -> bytes:
    """Serialise a zstd dictionary with its file header."""
    digest = hashlib.sha256(content).digest()
    return HEADER.pack(MAGIC, FORMAT, id, len(content), digest) + content


def read_dictionary(path: Path, *, key: str = "") -> ZstdDictionary:
    """Read and verify a dictionary file; raise DictionaryError naming config *key*. Blocks."""
    try:
        with path.open("rb") as file:
            data = file.read(HEADER.size + MAX_BYTES + 1)
    except OSError as exc:
        raise _dictionary_error(path, exc.strerror or str(exc), key) from exc
    if len(data) < HEADER.size:
        raise _dictionary_error(path, f"the header is truncated after {len(data)} bytes", key)
    magic, format, id, size, digest = HEADER.unpack_from(data)
    content = data[HEADER.size :]
    if magic != MAGIC:
        fault = "not a NovaCron dictionary file"
    elif format != FORMAT:
        fault = f"unsupported format {format}, expected {FORMAT}"
    elif size > MAX_BYTES:
        fault = f"the declared size of {size} bytes exceeds the limit of {MAX_BYTES}"
    elif len(content) < size:
        fault = f"the file is truncated: {len(content)} of {size} bytes are present"
    elif len(content) > size:
        fault = f"the file has extra data after the {size}-byte dictionary"
    elif hashlib.sha256(content).digest() != digest:
        fault = "the file is corrupt: SHA-256 mismatch"
    elif not content.startswith(ZSTD_MAGIC):
        fault = "the content is not a zstd dictionary"
    elif id == 0 or (id >= FIRST_RETRAINED_ID and id != retrained_id(content)):
        fault = f"invalid dictionary id {id}"
    else:
        return ZstdDictionary(id, digest, content, str(path))
    raise _dictionary_error(path, fault, key)


def _dictionary_error(path: Path, why: str, key: str) -> DictionaryError:
    remedy = (
        "restore the file, create a new one with novacron hde train, or unset the key; until then the node runs without this dictionary"
        if key
        else "reinstall novacron; until then the node runs without this dictionary"
    )
    return DictionaryError(
        f"cannot use the message dictionary {path}", why=why, remedy=remedy, key=key
    )


def shipped_paths() -> Iterator[Path]:
    """Yield the bundled dictionary files, newest first; older ones serve older peers."""
    numbered = [(int(path.stem), path) for path in SHIPPED.glob("*.zdict") if path.stem.isdecimal()]
    for _, path in sorted(numbered, reverse=True):
        yield path
