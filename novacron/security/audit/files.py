"""The audit log's files: their names, and reading the last lines of one."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from novacron.security.audit.record import LONGEST_LINE, parse


def audit_files(directory: Path) -> list[Path]:
    """The log's files, oldest first: each is named after the number of its first record."""
    return sorted(directory.glob("audit-*.jsonl"))


def first_seq(path: Path) -> int:
    """The number in the name of *path*; 0 when there is none."""
    digits = path.stem.removeprefix("audit-")
    return int(digits) if digits.isascii() and digits.isdigit() else 0


def tail(path: Path) -> list[bytes]:
    """The last complete lines of *path*: at least one, if it has any."""
    with path.open("rb") as file:
        start = file.seek(max(0, file.seek(0, os.SEEK_END) - 2 * LONGEST_LINE))
        return file.read().split(b"\n")[1 if start else 0 : -1]


def last_record(path: Path, lines: list[bytes]) -> dict[str, Any]:
    """The last record among the *lines* of :func:`tail`. A ValueError says why there is none."""
    if not lines:
        raise ValueError(f"{path.name} has no complete line near its end")
    try:
        return parse(lines[-1])
    except ValueError as exc:
        raise ValueError(f"the last line of {path.name} is damaged ({exc})") from None
