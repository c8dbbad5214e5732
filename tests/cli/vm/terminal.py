"""The command on a terminal of its own."""

from __future__ import annotations

import os
import pty
import select
import subprocess
import sys
import termios
import time

from tests.waiting import DEADLINE

COMMAND = [sys.executable, "-m", "novacron"]


class Terminal:
    """A command with a terminal of its own."""

    def __init__(self, *arguments: str) -> None:
        self.ours, theirs = pty.openpty()
        self.before = termios.tcgetattr(theirs)
        self.theirs = theirs
        self.process = subprocess.Popen(
            [*COMMAND, *arguments],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            start_new_session=True,
        )
        self.shown = b""

    def until(self, wanted: bytes) -> None:
        deadline = time.monotonic() + 2 * DEADLINE
        while wanted not in self.shown:
            left = deadline - time.monotonic()
            assert left > 0, (wanted, self.shown)
            assert select.select([self.ours], [], [], left)[0], (wanted, self.shown)
            self.shown += os.read(self.ours, 65536)

    def past(self, wanted: bytes) -> None:
        """Wait for *wanted* and forget it, with all before it. What came in the same read stays."""
        self.until(wanted)
        self.shown = self.shown.partition(wanted)[2]

    def type(self, keys: bytes) -> None:
        os.write(self.ours, keys)

    def wait_exit(self) -> int:
        status = self.process.wait(DEADLINE)
        while select.select([self.ours], [], [], 0.2)[0]:
            self.shown += os.read(self.ours, 65536)
        return status

    @property
    def restored(self) -> bool:
        return termios.tcgetattr(self.theirs) == self.before

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self.ours)
        os.close(self.theirs)
