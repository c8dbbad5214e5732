"""Encoding of messages between nodes: JSON, compressed when long."""

from __future__ import annotations

import json
import zlib
from typing import Any, Final

from novacron.errors import NetworkError, RemoteProtocolError
from novacron.network.fragments import MOST

SMALL: Final = 4096


class MessageInvalidError(NetworkError, RemoteProtocolError):
    """A message from another node cannot be decoded."""

    code = "network.message"


def encode(content: Any) -> bytes:
    text = json.dumps(content, separators=(",", ":")).encode()
    return text if len(text) <= SMALL else zlib.compress(text, 1)


def decode(message: bytes) -> Any:
    """Decode a compressed or plain JSON message from a peer. Raises MessageInvalidError."""
    try:
        if message[:1] == b"{":
            return json.loads(message)
        opened = zlib.decompressobj()
        text = opened.decompress(message, MOST)
        if not opened.eof:
            raise ValueError(f"the message is truncated or larger than {MOST} bytes")
        return json.loads(text)
    except (zlib.error, ValueError, RecursionError) as exc:
        raise MessageInvalidError(
            "cannot decode a message from another node", why=str(exc)
        ) from exc
