"""QEMU's block layer without a guest or a node: ``qemu-io``, with QEMU's locks and I/O threads."""

from __future__ import annotations

import os
import select
import signal
import subprocess
from pathlib import Path
from typing import Self

from tests.waiting import DEADLINE, wait_until

_PROMPT = b"qemu-io> "


class BareQemu:
    """Has *disk* open for writing. The suffix of its name is its format."""

    def __init__(self, disk: Path, *, direct: bool = True, locking: bool = True) -> None:
        image = f"driver={disk.suffix[1:]},file.filename={disk},file.aio=threads"
        image += f",file.locking={'on' if locking else 'off'}"
        cache = "none" if direct else "writeback"
        self._process = subprocess.Popen(
            ["qemu-io", "--cache", cache, "--discard", "unmap", "--image-opts", image],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            bufsize=0,
        )
        self._threads = Path(f"/proc/{self._process.pid}/task")
        assert self.response() == ""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._process:
            self.kill()

    def send(self, command: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{command}\n".encode())

    def response(self) -> str:
        """Wait for the end of the last command, and return what it printed."""
        assert self._process.stdout is not None
        printed = b""
        while not printed.endswith(_PROMPT):
            assert select.select([self._process.stdout], [], [], DEADLINE)[0], "QEMU hangs"
            more = self._process.stdout.read(4096)
            assert more, f"QEMU has ended: {printed.decode()}"
            printed += more
        return printed.removesuffix(_PROMPT).decode().strip()

    def ask(self, command: str) -> str:
        self.send(command)
        return self.response()

    def wait_until_stuck(self) -> None:
        """Wait until a thread sleeps in the NFS client."""

        def is_stuck(thread: Path) -> bool:
            return _state(thread) == "D" and "[nfs" in _read(thread / "stack")

        wait_until(lambda: any(map(is_stuck, self._threads.iterdir())), "a request", every=0.1)

    def freeze(self) -> None:
        os.kill(self._process.pid, signal.SIGSTOP)

    def thaw(self) -> None:
        os.kill(self._process.pid, signal.SIGCONT)

    def kill(self) -> None:
        self._process.kill()

    def has_stopped(self) -> bool:
        """Whether every thread has stopped, which one that waits for a request has not."""
        return all(_state(thread) == "T" for thread in self._threads.iterdir())

    def wait_until_stopped(self) -> None:
        wait_until(self.has_stopped, "the end of QEMU's requests", every=0.5)

    def wait_until_closing(self) -> None:
        """Wait until a killed QEMU has given up its locks, or waits to tell the server so."""

        def is_unlocking(thread: Path) -> bool:
            return "locks_remove_" in _read(thread / "stack")

        wait_until(
            lambda: (
                self._process.poll() is not None or any(map(is_unlocking, self._threads.iterdir()))
            ),
            "QEMU's end",
            every=0.1,
        )


def _state(thread: Path) -> str:
    return _read(thread / "stat").rpartition(") ")[2][:1]


def _read(path: Path) -> str:
    """Return nothing for a thread that has just ended."""
    try:
        return path.read_text()
    except (FileNotFoundError, ProcessLookupError):
        return ""
