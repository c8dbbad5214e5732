"""Runs command lines on a terminal, in the namespaces of another process.

Each `novacron` command is a fork of one interpreter that has done the imports, which are most of
its time. A line that needs a shell gets bash.
"""

from __future__ import annotations

import ctypes
import gc
import json
import math
import os
import pkgutil
import re
import select
import shlex
import subprocess
import sys
import termios
import traceback
from collections.abc import Callable, Mapping
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

import novacron.cli
from novacron.cli.output import progress_bar
from novacron.pacing.timeouts import hang_timeout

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
        self._server = subprocess.Popen(
            [sys.executable, "-P", __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )

    def close(self) -> None:
        with self._server:
            self._server.kill()

    def run(self, line: str, beside: int, home: Path, environment: Mapping[str, str]) -> Result:
        screen, device = os.openpty()
        try:
            termios.tcsetwinsize(device, (50, 250))
            request = [line, beside, str(home), dict(environment), os.ttyname(device)]
            self._server.stdin.write(json.dumps(request).encode() + b"\n")
            self._server.stdin.flush()
            output = self._watch(screen, line)
        finally:
            os.close(screen)
            os.close(device)
        self._history += output
        output = re.sub(r"\x1b\[[\d;]*m", "", output)
        lines = (one.rstrip().rpartition("\r")[2] for one in output.rstrip().split("\n"))
        text = "".join(f"{one}\n" for one in lines) if output.strip() else ""
        return Result(int(self._server.stdout.readline()), text)

    def _watch(self, screen: int, line: str) -> str:
        shown = b""
        while True:
            ready, _, _ = select.select([screen, self._server.stdout], [], [], SILENCE_SECONDS)
            assert ready, f"`{line}` does not end:\n{shown.decode()}"
            # The kernel may deliver the command's last output after the news of its end.
            if screen not in ready and not select.select([screen], [], [], 0)[0]:
                return shown.decode()
            shown += os.read(screen, 65536)
            if (typed := self._answer(self._history + shown.decode(errors="replace"))) is not None:
                os.write(screen, f"{typed}\n".encode())


def _execute(line: str, beside: int, home: str, environment: dict[str, str], device: str) -> int:
    os.setsid()
    terminal = os.open(device, os.O_RDWR)
    for number in range(3):
        os.dup2(terminal, number)
    for kind in "net", "uts", "mnt":
        with open(f"/proc/{beside}/ns/{kind}") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                raise OSError(ctypes.get_errno(), f"cannot enter the {kind} namespace")
    os.chdir(home)
    os.environ.clear()
    os.environ.update(environment)
    line = line.removeprefix("sudo ")
    if not line.startswith("novacron ") or re.search(r"[|<>;&$~*]", line):
        os.execvp("bash", ["bash", "-o", "pipefail", "-c", line])
    sys.stdin = open(0, closefd=False)  # noqa: SIM115
    sys.stdout, sys.stderr = (open(one, "w", 1, closefd=False) for one in (1, 2))  # noqa: SIM115
    sys.argv = shlex.split(line, comments=True)
    return novacron.cli.main(sys.argv[1:])


def _serve() -> None:
    for module in pkgutil.walk_packages(novacron.cli.__path__, "novacron.cli."):
        import_module(module.name)
    import_module("novacron.config").load((), {"api.port": 0}, {})
    # The reader's terminal shows a bar that vanishes. This dumb one would keep a line for each few
    # seconds of waiting, so that the output would depend on the machine's speed.
    progress_bar.LINE_INTERVAL_SECONDS = math.inf
    gc.freeze()
    for request in sys.stdin:
        if (pid := os.fork()) == 0:
            status = 125
            try:
                status = _execute(*json.loads(request))
                sys.stdout.flush()
            except Exception:
                traceback.print_exc()
            finally:
                os._exit(status)
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)


if __name__ == "__main__":
    _serve()
