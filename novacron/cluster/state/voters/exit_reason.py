"""Extracts the reason for etcd's exit from its log."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any, Final

TAIL_BYTES: Final = 64 * 1024
MAX_REASON_CHARACTERS: Final = 300


def describe_exit(status: int, log: Path, offset: int) -> str:
    """Describe etcd's exit *status* and the reason it logged after *offset*. Blocks."""
    if status < 0:
        # The last log lines are unrelated to a kill.
        return f"killed by signal {-status}"
    try:
        with log.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            # The log may have been truncated since.
            file.seek(max(offset if offset <= size else 0, size - TAIL_BYTES))
            reason = exit_reason(file.read().decode(errors="replace"))
    except OSError:
        reason = ""
    return f"exit status {status}: {reason}" if reason else f"exit status {status}"


def exit_reason(output: str) -> str:
    """Extract the most likely cause of an exit from etcd's log *output*.

    etcd logs JSON lines. Only Go's runtime and the flag parser write plain text, cause first.
    """
    fatal, plain, errors = "", "", ""
    for line in filter(None, map(str.strip, output.splitlines())):
        record = _parse_json_log_line(line)
        if record is None:
            # A line of JSON may have lost its beginning.
            if not plain and not line.endswith("}"):
                plain = line
            continue
        text = ": ".join(str(record[key]) for key in ("msg", "error") if key in record)
        if record.get("level") in ("fatal", "panic"):
            fatal = text
        elif "error" in record:
            errors = text
    return " ".join((fatal or plain or errors).split())[:MAX_REASON_CHARACTERS]


def _parse_json_log_line(line: str) -> dict[str, Any] | None:
    try:
        record = json.loads(line)
    except ValueError:
        return None
    return record if isinstance(record, dict) else None
