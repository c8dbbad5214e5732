"""The messages and numbers of the NBD protocol, for both its client and its server."""

from __future__ import annotations

import struct
from typing import Final

# The handshake.
OPTION_MAGIC: Final = b"IHAVEOPT"
GREETING: Final = b"NBDMAGIC" + OPTION_MAGIC
"""The server's flags follow in two bytes, and the client answers with its own in four."""
FIXED_NEWSTYLE, NO_ZEROES = 1, 2

OPTION: Final = struct.Struct(">8sII")  # magic, option, length
EXPORT_NAME, GO, STRUCTURED_REPLY, SET_META_CONTEXT = 1, 7, 8, 10
ALLOCATION: Final = "base:allocation"

OPTION_REPLY: Final = struct.Struct(">QIII")  # magic, option, kind, length
OPTION_REPLY_MAGIC: Final = 0x3E889045565A9
ACKNOWLEDGED, INFO, META_CONTEXT, REFUSED = 1, 3, 4, 1 << 31
UNSUPPORTED, UNKNOWN_EXPORT = REFUSED + 1, REFUSED + 6

INFO_EXPORT: Final = bytes(2)  # begins the INFO reply in which EXPORT follows
EXPORT: Final = struct.Struct(">QH")  # size, flags
HAS_FLAGS, READ_ONLY = 1, 2

# Requests and their replies.
REQUEST: Final = struct.Struct(">IHHQQI")  # magic, flags, command, cookie, offset, length
REQUEST_MAGIC: Final = 0x25609513
UNFRAGMENTED, ONE_EXTENT = 4, 8
READ, WRITE, FLUSH, CACHE, WRITE_ZEROES, BLOCK_STATUS = 0, 1, 3, 5, 6, 7

SIMPLE_REPLY: Final = struct.Struct(">IIQ")  # magic, error, cookie
SIMPLE_REPLY_MAGIC: Final = 0x67446698

CHUNK: Final = struct.Struct(">IHHQ")  # magic, flags, kind, cookie; then the prefixed payload
CHUNK_MAGIC: Final = 0x668E33EF
LAST_CHUNK: Final = 1
DATA_CHUNK, STATUS_CHUNK, ERROR_BIT = 1, 5, 1 << 15
ERROR_CHUNK: Final = ERROR_BIT + 1

EXTENT: Final = struct.Struct(">II")  # length, flags; in a STATUS_CHUNK, after the context's id


def prefixed(text: str) -> bytes:
    """Encode a string: its length in four bytes, then its UTF-8."""
    return len(text.encode()).to_bytes(4) + text.encode()
