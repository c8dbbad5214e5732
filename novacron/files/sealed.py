"""Checksummed JSON files, so that corruption is detected."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.durable import write_durably

if TYPE_CHECKING:
    from novacron.component import JsonObject

FORMAT = 1


class CorruptFileError(ValueError):
    """The file is truncated, zeroed, bit-flipped, or in a later format."""


def seal(body: JsonObject) -> bytes:
    """Encode *body* as one JSON object with its SHA-256."""
    text = json.dumps(body, separators=(",", ":"), sort_keys=True)
    digest = hashlib.sha256(text.encode()).hexdigest()
    return f'{{"format":{FORMAT},"sha256":"{digest}","body":{text}}}\n'.encode()


def unseal(data: bytes) -> JsonObject:
    """Verify and decode a :func:`seal` result. Raises CorruptFileError."""
    try:
        wrapper: Any = json.loads(data)
        body = wrapper["body"]
        if not isinstance(body, dict):
            raise CorruptFileError("not a checksummed JSON object")
        sealed = seal(body)
    except (ValueError, TypeError, KeyError, RecursionError) as exc:
        if isinstance(exc, CorruptFileError):
            raise
        raise CorruptFileError("not a checksummed JSON object") from exc
    if sealed != data:
        raise CorruptFileError("checksum mismatch")
    return body


def write_sealed(path: Path, body: JsonObject) -> None:
    """Durably write *body* as checksummed JSON. Blocks. On OSError the old content stays."""
    write_durably(path, seal(body))


def read_sealed(path: Path) -> JsonObject | None:
    """Read a checksummed JSON file; None if it is missing. Raises CorruptFileError, OSError."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    return unseal(data)
