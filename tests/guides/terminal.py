"""Runs command lines on a terminal, in the namespaces of another process.

Each `novacron` command comes from the fork server. A line that needs a shell gets bash, and with it
the installed command.
"""

from __future__ import annotations

import fcntl
import math
import os
import re
import select
import shlex
import sys
import termios
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import novacron.cli
from novacron.cli.output import progress_bar
from novacron.pacing.timeouts import hang_timeout
from novacron.system.system_calls import pidfd_open
from tests.integration.fork_server import Fork

SILENCE_SECONDS = max(hang_timeout(150), 300)
"""Only against what hangs."""


class Result(NamedTuple):
    status: int
    output: str


class Terminal:
    def __init__(self, answer: Callable[[str], str | None]) -> None:
        """*answer* gets all that the terminal has shown, and returns the line to type, if any."""
        self._answer = answer
        self._history = ""

    def run(self, line: str, beside: int, home: Path, environment: Mapping[str, str]) -> Result:
        with ExitStack() as stack:
            screen, device = os.openpty()
            stack.callback(os.close, screen)
            stack.callback(os.close, device)
            termios.tcsetwinsize(device, (50, 250))
            streams = (device, device, device)
            command = Fork([__name__, line], streams, cwd=home, env=environment, beside=beside)
            stack.callback(command.close)
            ended = pidfd_open(command.pid)
            stack.callback(os.close, ended)
            output = self._watch(screen, ended, line)
            status = command.wait()
        self._history += output
        output = re.sub(r"\x1b\[[\d;]*m", "", output)
        lines = (one.rstrip().rpartition("\r")[2] for one in output.rstrip().split("\n"))
        text = "".join(f"{one}\n" for one in lines) if output.strip() else ""
        return Result(status, text)

    def _watch(self, screen: int, ended: int, line: str) -> str:
        shown = b""
        while True:
            ready, _, _ = select.select([screen, ended], [], [], SILENCE_SECONDS)
            assert ready, f"`{line}` does not end:\n{shown.decode()}"
            # The kernel may deliver the command's last output after the news of its end.
            if screen not in ready and not select.select([screen], [], [], 0)[0]:
                return shown.decode()
            shown += os.read(screen, 65536)
            if (typed := self._answer(self._history + shown.decode(errors="replace"))) is not None:
                os.write(screen, f"{typed}\n".encode())


def _execute(line: str) -> int:
    os.setsid()
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    line = line.removeprefix("sudo ")
    if not line.startswith("novacron ") or re.search(r"[|<>;&$~*]", line):
        os.execvp("bash", ["bash", "-o", "pipefail", "-c", line])
    # The reader's terminal shows a bar that vanishes. This dumb one would keep a line for each few
    # seconds of waiting, so that the output would depend on the machine's speed.
    progress_bar.LINE_INTERVAL_SECONDS = math.inf
    sys.argv = shlex.split(line, comments=True)
    return novacron.cli.main(sys.argv[1:])


if __name__ == "__main__":
    sys.exit(_execute(sys.argv[1]))
