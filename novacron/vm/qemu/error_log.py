"""A VM's qemu.log, which collects what QEMU printed in all of its runs."""

from __future__ import annotations

import os
import time
from pathlib import Path

from novacron.pacing import clock

FILE_NAME = "qemu.log"
RUN_MARK = "--- QEMU starts"
TAIL_BYTES = 64 * 1024
MAX_REASON_LINES = 4
MAX_REASON_CHARACTERS = 800


def mark_run(directory: Path) -> None:
    """Append a start marker to qemu.log, so that older errors are ignored. Blocks."""
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    with open(os.open(directory / FILE_NAME, flags, 0o600), "w") as log:
        log.write(
            f"{RUN_MARK} at {time.strftime('%Y-%m-%d %H:%M:%S %z', time.localtime(clock.wall()))}\n"
        )


def _latest_lines(directory: Path) -> list[str]:
    try:
        with (directory / FILE_NAME).open("rb") as log:
            log.seek(max(0, os.fstat(log.fileno()).st_size - TAIL_BYTES))
            text = log.read(TAIL_BYTES).decode(errors="replace")
    except OSError:
        return []
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    marks = [number for number, line in enumerate(lines) if RUN_MARK in line]
    return lines[marks[-1] + 1 :] if marks else lines


def has_logged(directory: Path, text: str) -> bool:
    """Return whether the latest QEMU has logged *text* lately. Blocks."""
    return any(text in line for line in _latest_lines(directory))


def last_error(directory: Path) -> str:
    """Return the error that the latest QEMU logged, or an empty string. Blocks."""
    lines = _latest_lines(directory)
    # The cause comes first; consequences and hints follow on lines of their own.
    errors = [line for line in lines if "warning: " not in line] or lines
    return "; ".join(errors[-MAX_REASON_LINES:])[:MAX_REASON_CHARACTERS]
