"""This node's record of the restic processes that may hold a lock, which outlasts a power loss.

A lock names only a host name and a pid. Another cluster may use the same host names, so a missing
pid proves nothing unless this node is known to have started that process.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final, Literal, Protocol

from novacron.durable import make_directory
from novacron.files.stored import Stored, new_id
from novacron.pacing import clock

State = Literal["running", "ended", "unknown"]
CLOCK_STEP_SECONDS: Final = 5.0


class Process(Stored):
    target: str
    host: str
    pid: int
    started_at: float
    identity: str
    """Tells it from every other process with its pid, also after a reboot."""

    @property
    def is_running(self) -> bool:
        return _identity(self.pid) == self.identity


class ProcessCopies(Protocol):
    """This node's records by name, kept outside its data directory. No method blocks."""

    def put(self, name: str, process: Process) -> None: ...

    def drop(self, name: str) -> None: ...

    def read(self) -> dict[str, Process]: ...


class NoCopies:
    def put(self, name: str, process: Process) -> None:
        pass

    def drop(self, name: str) -> None:
        pass

    def read(self) -> dict[str, Process]:
        return {}


class Processes:
    """One file for each process, in *folder*. All methods block.

    *copies* are records that count whether or not their files exist.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def add(self, target: str, pid: int) -> tuple[str, Process] | None:
        """Record a process, unless it has ended. Return the record's name and the record."""
        identity = ""
        # restic is already running, so an error here must not keep the caller from waiting for it.
        with contextlib.suppress(OSError):
            identity = _identity(pid)
        if not identity:
            return None
        name, host, now = new_id(), socket.gethostname(), clock.wall()
        process = Process(target=target, host=host, pid=pid, started_at=now, identity=identity)
        # On a full disk, only the copy remains.
        with contextlib.suppress(OSError):
            make_directory(self._folder)
            (self._folder / name).write_text(process.model_dump_json())
            for one in (self._folder / name, self._folder):
                _sync(one)
        return name, process

    def discard(self, name: str) -> None:
        with contextlib.suppress(OSError):
            (self._folder / Path(name).name).unlink()

    def ended(self, copies: Mapping[str, Process]) -> dict[str, Process]:
        """Return the processes that may have left a lock behind."""
        return {name: one for name, one in self._read(copies).items() if not one.is_running}

    def state(self, host: str, pid: int, locked_at: float, copies: Mapping[str, Process]) -> State:
        """Return what this node knows of the process that has written a lock."""
        known = [one for one in self._read(copies).values() if (one.host, one.pid) == (host, pid)]
        if any(one.is_running for one in known):
            return "running"
        could_lock = any(one.started_at < locked_at + CLOCK_STEP_SECONDS for one in known)
        # The pid may belong to a new restic, which is not recorded yet.
        return "ended" if could_lock and not _is_restic(pid) else "unknown"

    def _read(self, copies: Mapping[str, Process]) -> dict[str, Process]:
        found = dict(copies)
        for path in self._folder.glob("*"):
            with contextlib.suppress(FileNotFoundError, ValueError):
                found[path.name] = Process.model_validate_json(path.read_bytes())
        return found


def _identity(pid: int) -> str:
    """Return the host's boot and the start time of a process; nothing if it has ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].decode().split()
    except (FileNotFoundError, ProcessLookupError):
        return ""
    state, threads, start_ticks = fields[0], fields[17], fields[19]
    # A thread of a killed process may still be writing to a slow file server.
    if (state, threads) == ("Z", "1"):
        return ""
    return f"{Path('/proc/sys/kernel/random/boot_id').read_text().strip()}/{start_ticks}"


def _is_restic(pid: int) -> bool:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/comm").read_bytes() == b"restic\n" and bool(_identity(pid))
    return False


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
