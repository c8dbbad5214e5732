"""Messages between nodes, as JSON: compressed where they are long."""

from __future__ import annotations

import json
import zlib
from typing import Any, Final

from novacron.errors import NetworkError, RemoteProtocolError
from novacron.network.fragments import MOST

SMALL: Final = 4096
"""Bytes up to which nothing is compressed."""


class MessageInvalidError(NetworkError, RemoteProtocolError):
    """Another node says what cannot be read."""

    code = "network.message"


def encode(content: Any) -> bytes:
    text = json.dumps(content, separators=(",", ":")).encode()
    return text if len(text) <= SMALL else zlib.compress(text, 1)


def decode(message: bytes) -> Any:
    """The inverse of :func:`encode`; also accepts a plain JSON object. Raises MessageInvalidError."""
    try:
        if message[:1] == b"{":
            return json.loads(message)
        opened = zlib.decompressobj()
        text = opened.decompress(message, MOST)
        if not opened.eof:
            raise ValueError(f"it is not whole, or has more than {MOST} bytes")
        return json.loads(text)
    except (zlib.error, ValueError, RecursionError) as exc:
        raise MessageInvalidError("a message of another node cannot be read", why=str(exc)) from exc
