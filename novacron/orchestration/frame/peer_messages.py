"""Encoding of messages between nodes: JSON, compressed when long."""

from __future__ import annotations

import json
import zlib
from typing import Any, Final

from novacron.errors import NetworkError, RemoteProtocolError
from novacron.network.fragments import MAX_MESSAGE_BYTES

MAX_UNCOMPRESSED_BYTES: Final = 4096
LZ4_PREFIX: Final = b"L"
"""Followed by the size in four bytes, little-endian, and an lz4 block."""


class MessageInvalidError(NetworkError, RemoteProtocolError):
    """A message from another node cannot be decoded."""

    code = "network.message"


def encode(content: Any, *, lz4: bool = False) -> bytes:
    """Encode a message for a peer as JSON, compressed if it is long: with *lz4*, or deflate."""
    text = json.dumps(content, separators=(",", ":")).encode()
    if len(text) <= MAX_UNCOMPRESSED_BYTES:
        return text
    if not lz4:
        return zlib.compress(text, 1)
    from lz4 import block

    return LZ4_PREFIX + bytes(block.compress(text))


def _decompress_lz4(data: bytes, max_bytes: int) -> bytes:
    from lz4 import block

    if int.from_bytes(data[:4], "little") > max_bytes:
        raise ValueError(f"the decompressed message is larger than {max_bytes} bytes")
    try:
        return bytes(block.decompress(data))
    except block.LZ4BlockError as exc:
        raise ValueError("invalid lz4 data") from exc


def decode(message: bytes, max_bytes: int | None = None) -> Any:
    """Decode a compressed or plain JSON message from a peer. Raises MessageInvalidError."""
    max_bytes = max_bytes or MAX_MESSAGE_BYTES
    try:
        if message[:1] == b"{":
            return json.loads(message)
        if message[:1] == LZ4_PREFIX:
            return json.loads(_decompress_lz4(message[1:], max_bytes))
        decompressor = zlib.decompressobj()
        text = decompressor.decompress(message, max_bytes)
        if not decompressor.eof:
            raise ValueError(
                f"the decompressed message is truncated or larger than {max_bytes} bytes"
            )
        return json.loads(text)
    except (zlib.error, ValueError, RecursionError) as exc:
        raise MessageInvalidError(
            "cannot decode a message from another node", why=str(exc)
        ) from exc
