"""Listing audit log files and reading their last records."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from novacron.security.audit.record import MAX_LINE_BYTES, parse


def audit_files(directory: Path) -> list[Path]:
    """List the audit log files, oldest first. Each is named after its first sequence number."""
    return sorted(directory.glob("audit-*.jsonl"))


def first_seq(path: Path) -> int:
    """Return the first sequence number of a log file from its name, or 0 if invalid."""
    digits = path.stem.removeprefix("audit-")
    return int(digits) if digits.isascii() and digits.isdigit() else 0


def tail(path: Path) -> list[bytes]:
    """Return the last complete lines of *path*: at least one, if it has any."""
    with path.open("rb") as file:
        start = file.seek(max(0, file.seek(0, os.SEEK_END) - 2 * MAX_LINE_BYTES))
        return file.read().split(b"\n")[1 if start else 0 : -1]


def last_record(path: Path, lines: list[bytes]) -> dict[str, Any]:
    """Parse the last of the *lines* from :func:`tail`. Raises ValueError if missing or corrupt."""
    if not lines:
        raise ValueError(f"{path.name} has no complete line near its end")
    try:
        return parse(lines[-1])
    except ValueError as exc:
        raise ValueError(f"the last line of {path.name} is corrupt ({exc})") from None
