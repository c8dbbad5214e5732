"""Small state files: canonical JSON with a checksum (not a signature), and timestamps as text."""

from __future__ import annotations

import hashlib
import json
import os
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

Stamp = tuple[int, int, int]


def canonical_json(value: Any) -> bytes:
    """Encode *value* as canonical JSON: sorted keys, no spaces, ASCII."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), allow_nan=False).encode()


def encode(body: dict[str, Any]) -> bytes:
    """Encode *body* as human-readable JSON with a checksum."""
    whole = {**body, "checksum": hashlib.sha256(canonical_json(body)).hexdigest()}
    return json.dumps(whole, sort_keys=True, indent=1, allow_nan=False).encode() + b"\n"


def decode(data: bytes) -> dict[str, Any]:
    """Verify and decode an :func:`encode` result. Raises ValueError, never quoting the data."""
    if not data.strip(b"\0 \r\n\t"):
        raise ValueError("the file is empty")
    try:
        body = json.loads(data)
    except ValueError:
        # The decoder's own message quotes nothing, but its exception holds the document.
        raise ValueError("invalid JSON") from None
    except RecursionError:
        raise ValueError("the state file's JSON is nested too deeply") from None
    if not isinstance(body, dict):
        raise ValueError("not a JSON object")
    checksum = body.pop("checksum", None)
    try:
        expected = hashlib.sha256(canonical_json(body)).hexdigest()
    except ValueError:
        raise ValueError("the state file's JSON contains NaN or infinity") from None
    if checksum != expected:
        raise ValueError("checksum mismatch")
    return body


def file_stamp(path: Path) -> Stamp | None:
    """Return a value that changes when *path* is replaced or ``stat`` fails; None if missing."""
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return None
    except OSError as exc:
        return (0, 0, -(exc.errno or 1))
    return (found.st_ino, found.st_mtime_ns, found.st_size)


def format_time(epoch: float) -> str:
    """Format seconds since the epoch as ISO 8601 in UTC, to the microsecond."""
    return (
        datetime.fromtimestamp(epoch, UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
    )


def parse_time(text: Any) -> float:
    """Parse an ISO 8601 time into seconds since the epoch. Raises ValueError."""
    if not isinstance(text, str):
        raise ValueError("the timestamp is not a string")
    moment = datetime.fromisoformat(text)
    if moment.tzinfo is None:
        raise ValueError("the timestamp has no time zone")
    return moment.timestamp()
