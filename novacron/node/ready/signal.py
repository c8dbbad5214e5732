"""The last boot step: writes the ready file (``--ready-file``)."""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path

import trio

from novacron.component import Announcer, Criticality, NodeView, Phase
from novacron.durable import dangling_link, remove_durably, write_atomically
from novacron.errors import BootError, InvalidError
from novacron.files.disk_full import RETRY_SECONDS, is_disk_full
from novacron.node.ready.jobs import BackgroundJobs
from novacron.node.ready.system_health import SystemHealth


class ReadyFileError(BootError, InvalidError):
    code = "boot.ready_file"


class ReadyFile:
    """The location of the ready file; *path* is None if there is none."""

    __slots__ = ("path",)

    def __init__(self, path: Path | None) -> None:
        self.path = path

    def check(self) -> None:
        """Raise ReadyFileError early if the ready file will not be writable."""
        if self.path is None:
            return
        directory, why = self.path.parent, ""
        if not directory.is_dir():
            why = dangling_link(directory) or f"directory {directory} does not exist"
        elif not os.access(directory, os.W_OK | os.X_OK):
            why = f"no permission to write to {directory}"
        elif self.path.is_dir():
            why = "the path is a directory"
        if why:
            raise self.write_error(why)

    def clear(self) -> None:
        """Remove a stale ready file, which would mislead scripts. Raises ReadyFileError."""
        if self.path is None:
            return
        self.check()
        try:
            remove_durably(self.path)
        except OSError as exc:
            raise self.write_error(exc.strerror or str(exc)) from exc

    def write_error(self, why: str) -> ReadyFileError:
        """Return the error for a ready file that cannot be written."""
        return ReadyFileError(
            f"cannot write the ready file {self.path}",
            why=why,
            remedy="create the directory or make it writable for this user, or name another file "
            "with --ready-file",
        )


class ReadySignal(Announcer):
    """Writes the ready file atomically once the last checkpoint is durable; removes it on stop."""

    name = "ready_signal"
    phase = Phase.POST_INIT
    criticality = Criticality.CRITICAL

    def __init__(
        self,
        node: NodeView,
        ready_file: ReadyFile,
        system_health: SystemHealth,
        background_jobs: BackgroundJobs | None,
    ) -> None:
        self._node = node
        self._file = ready_file
        self._path = ready_file.path
        self._written = False
        self._nursery: trio.Nursery | None = None
        self._retrying: trio.CancelScope | None = None

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Remove any stale ready file before READY. Raises ReadyFileError."""
        self._file.clear()
        self._nursery, self._retrying = nursery, None

    async def announce(self) -> None:
        """Write the ready file, on a full disk once there is space. Raises ReadyFileError."""
        try:
            self._write_ready_file()
        except ReadyFileError as exc:
            if not is_disk_full(exc) or self._nursery is None:
                raise
            if self._retrying is None:
                warning = f"{exc.what}: {exc.why}"
                self._node.warn(warning)
                self._retrying = trio.CancelScope()
                self._nursery.start_soon(self._write_when_there_is_space, self._retrying, warning)

    async def _write_when_there_is_space(self, scope: trio.CancelScope, warning: str) -> None:
        with scope:
            while True:
                await trio.sleep(RETRY_SECONDS)
                with contextlib.suppress(ReadyFileError):
                    self._write_ready_file()
                    break
        self._node.withdraw_warning(warning)
        self._retrying = None

    def _write_ready_file(self) -> None:
        if self._path is None:
            return
        report = self._node.report()
        document = {
            "pid": os.getpid(),
            "boot_id": self._node.boot_id,
            "seconds": report["seconds"],
            "state": str(self._node.state),
            "degraded": [entry["name"] for entry in report["degraded"]],
            "addresses": self._node.addresses,
        }
        try:
            write_atomically(self._path, json.dumps(document).encode() + b"\n", mode=0o644)
        except OSError as exc:
            raise self._file.write_error(exc.strerror or str(exc)) from exc
        self._written = True

    async def shutdown(self) -> None:
        """Remove the ready file."""
        if self._retrying is not None:
            self._retrying.cancel()
        if self._written and self._path is not None:
            self._written = False
            await trio.to_thread.run_sync(remove_durably, self._path)
