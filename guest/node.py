"""A node in a folder of its own, with free ports, and the commands that a person would type."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from guest.build import CHECKOUT, GuestError

DEADLINE = 300.0
"""For whatever a machine that is busy otherwise must do at last."""

PORTS = ("API", "NETWORK", "MONITORING", "DWCP__AMST")


class Node:
    """It is started and stopped as often as one likes; what it keeps stays in *folder*."""

    def __init__(self, folder: Path, **settings: str) -> None:
        """*settings* are environment variables without their beginning: ``vm__pools="…"``."""
        self.data = folder / "data"
        self.log = folder / "node.log"
        self._ready = folder / "ready.json"
        kept = {key: value for key, value in os.environ.items() if not key.startswith("NOVACRON_")}
        given = {f"{name}__PORT": "0" for name in PORTS} | {"DATA_DIR": str(self.data)} | settings
        self.environment = kept | {f"NOVACRON_{key.upper()}": given[key] for key in given}
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Returns when it is READY."""
        self._ready.unlink(missing_ok=True)
        with self.log.open("ab") as log:
            # A session of its own: Ctrl-C is for us, who end the machines first.
            self.process = subprocess.Popen(
                [sys.executable, "-m", "novacron.boot", "--ready-file", str(self._ready)],
                cwd=CHECKOUT,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        give_up = time.monotonic() + DEADLINE
        while not self._ready.exists():
            if self.process.poll() is not None or time.monotonic() > give_up:
                text = self.log.read_text(errors="replace")[-3000:]
                raise GuestError(f"The node did not start:\n{text}")
            time.sleep(0.02)

    @property
    def page(self) -> str:
        """The address of its web page."""
        return f"http://{json.loads(self._ready.read_text())['addresses']['rest']}/"

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Its exit status. SIGKILL is what a crash looks like."""
        assert self.process is not None
        self.process.send_signal(number)
        return self.process.wait(DEADLINE)

    def command(self, *words: str, **more: Any) -> str:
        """What ``novacron WORDS`` prints."""
        done = subprocess.run(
            [sys.executable, "-m", "novacron", *words],
            cwd=CHECKOUT,
            env=self.environment,
            capture_output=True,
            text=True,
            **({"stdin": subprocess.DEVNULL} | more),
        )
        if done.returncode:
            raise GuestError(f"novacron {' '.join(words)}: {done.stderr or done.stdout}".strip())
        return done.stdout

    def wait_for(self, text: str, console: Path) -> str:
        """What a guest's console has shown, once *text* is in it."""
        give_up = time.monotonic() + DEADLINE
        while True:
            shown = console.read_text(errors="replace") if console.exists() else ""
            if text in shown:
                return shown
            if time.monotonic() > give_up:
                raise GuestError(f"The guest did not say {text!r}. Its console:\n{shown[-3000:]}")
            time.sleep(0.05)


@contextlib.contextmanager
def running(folder: Path, **settings: str) -> Iterator[Node]:
    """A started node, of which nothing runs afterwards: no machine and no launcher either."""
    node = Node(folder, **settings)
    try:
        node.start()
        yield node
    finally:
        if node.process is not None and node.process.poll() is None:
            node.stop()
        end_processes(folder)


def end_processes(folder: Path) -> None:
    """End all that works below *folder*: machines outlive their node, and so does the launcher."""
    while found := [*_working_below(folder)]:
        for pid in found:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)


def _working_below(folder: Path) -> Iterator[int]:
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal():
            with contextlib.suppress(OSError):
                state = (entry / "stat").read_text().rpartition(")")[2].split()[0]
                if state != "Z" and Path(os.readlink(entry / "cwd")).is_relative_to(folder):
                    yield int(entry.name)
