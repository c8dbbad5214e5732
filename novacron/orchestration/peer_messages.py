"""Encoding of messages between nodes: JSON, compressed when long."""

from __future__ import annotations

import json
import zlib
from typing import Any, Final

from novacron.errors import NetworkError, RemoteProtocolError
from novacron.network.fragments import MAX_MESSAGE_BYTES

MAX_UNCOMPRESSED_BYTES: Final = 4096


class MessageInvalidError(NetworkError, RemoteProtocolError):
    """A message from another node cannot be decoded."""

    code = "network.message"


def encode(content: Any) -> bytes:
    """Encode a message for a peer as JSON, compressed if it is long."""
    text = json.dumps(content, separators=(",", ":")).encode()
    return text if len(text) <= MAX_UNCOMPRESSED_BYTES else zlib.compress(text, 1)


def decode(message: bytes) -> Any:
    """Decode a compressed or plain JSON message from a peer. Raises MessageInvalidError."""
    try:
        if message[:1] == b"{":
            return json.loads(message)
        decompressor = zlib.decompressobj()
        text = decompressor.decompress(message, MAX_MESSAGE_BYTES)
        if not decompressor.eof:
            raise ValueError(
                f"the decompressed message is truncated or larger than {MAX_MESSAGE_BYTES} bytes"
            )
        return json.loads(text)
    except (zlib.error, ValueError, RecursionError) as exc:
        raise MessageInvalidError(
            "cannot decode a message from another node", why=str(exc)
        ) from exc
