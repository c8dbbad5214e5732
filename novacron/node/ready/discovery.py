"""Registers this node in the database for peers, and in ``run/node.json`` for the CLI."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import trio

from novacron.component import (
    HEALTHY,
    Announcer,
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    NodeView,
    Phase,
    UndoHandler,
    UndoLog,
)
from novacron.config import LoadedConfiguration
from novacron.data_directory import DataDirectory
from novacron.database import Database
from novacron.database.registrations import deregister_node, register_node
from novacron.database.store import DatabaseFullError
from novacron.durable import remove_durably, write_atomically
from novacron.environment import Identity
from novacron.errors import BootError, TransientError
from novacron.files.disk_full import RETRY_SECONDS, is_disk_full
from novacron.files.lock import publish_in_lock_file
from novacron.node.ready.metrics import StartupMetrics

RUN_FILE = "node.json"


class RegistrationError(BootError, TransientError):
    code = "boot.registration"


def _remove_run_file(arguments: Mapping[str, Any]) -> None:
    """Remove ``run/node.json`` when a boot is rolled back."""
    remove_durably(Path(arguments["path"]))


class Discovery(Announcer):
    name = "discovery"
    phase = Phase.POST_INIT
    criticality = Criticality.WARNING
    undo_handlers: ClassVar[Mapping[str, UndoHandler]] = {"remove_run_file": _remove_run_file}

    def __init__(
        self,
        node: NodeView,
        data: DataDirectory,
        loaded: LoadedConfiguration,
        undo: UndoLog,
        identity: Identity,
        database: Database,
        startup_metrics: StartupMetrics | None,
    ) -> None:
        self._node = node
        self._data = data
        self._path = data.run / RUN_FILE
        self._file_digests = loaded.file_digests
        self._undo = undo
        self._identity = identity
        self._database = database
        self._step: str | None = None
        self._registered = False
        self._published: dict[str, str] | None = None
        self._postponed = ""
        """The error of the full disk that keeps the node from registering; otherwise empty."""
        self._registering = trio.Lock()
        self._retrying = trio.CancelScope()

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Register the node's addresses. Raises RegistrationError."""
        await self._register_or_postpone()
        if self._postponed:
            self._retrying = trio.CancelScope()
            nursery.start_soon(self._register_when_there_is_space)

    async def announce(self) -> None:
        """Register the node again if its addresses changed. Raises RegistrationError."""
        if self._postponed:
            await self._register_or_postpone()
        elif self._published != self._node.addresses:
            await self._register_node_addresses()

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report degraded health while a full disk postpones the registration."""
        return Health(HealthState.DEGRADED, self._postponed) if self._postponed else HEALTHY

    async def _register_when_there_is_space(self) -> None:
        with self._retrying:
            while self._postponed:
                await trio.sleep(RETRY_SECONDS)
                await self._register_or_postpone()

    async def _register_or_postpone(self) -> None:
        """Register the node; on a full disk, do only what local commands need to find it."""
        async with self._registering:
            try:
                if self._step is None:
                    self._step = await self._undo.record(
                        self.name, "remove_run_file", {"path": str(self._path)}, until_stop=True
                    )
                await self._register_node_addresses()
            except DatabaseFullError as exc:
                self._postponed = f"{exc.what}: {exc.why}"
            except BootError as exc:
                if not is_disk_full(exc):
                    raise
                self._postponed = f"{exc.what}: {exc.why}"
                # This needs no undo step: the next holder of the lock overwrites the addresses.
                self._write_run_file(partial(publish_in_lock_file, self._data))
            else:
                self._postponed = ""

    def _write_run_file(self, write: Callable[[Path, bytes], None]) -> None:
        """Write this node's PID, IDs and listening addresses to a file for local clients."""
        document = {
            "pid": os.getpid(),
            "boot_id": self._node.boot_id,
            "node_id": self._identity.node_id,
            "addresses": self._node.addresses,
            # Commands need not validate these files again.
            "configuration_files": self._file_digests,
        }
        try:
            self._path.parent.mkdir(mode=0o700, exist_ok=True)
            write(self._path, json.dumps(document).encode() + b"\n")
        except OSError as exc:
            raise RegistrationError(
                f"cannot write {self._path}",
                why=exc.strerror or str(exc),
                remedy="free some space in the data directory, or make it writable",
                key="system.data_dir",
            ) from exc

    async def _register_node_addresses(self) -> None:
        addresses = self._node.addresses
        self._write_run_file(write_atomically)
        if not self._database.complete.is_set():
            # Registered once the database is complete, which is soon enough for other nodes.
            return
        self._registered = True
        await register_node(
            self._database.store,
            self._identity.node_id,
            self._node.boot_id,
            addresses,
            started=self._node.started_at,
        )
        self._published = addresses

    async def shutdown(self) -> None:
        """Deregister the node from the database and remove ``run/node.json``."""
        self._retrying.cancel()
        try:
            async with self._registering:
                postponed, self._postponed = self._postponed, ""
            if postponed:
                await trio.to_thread.run_sync(remove_durably, self._path)
            if self._registered:
                self._registered = False
                await deregister_node(
                    self._database.store, self._identity.node_id, self._node.boot_id
                )
        finally:
            # Even if the database failed: this process must not appear to be running.
            if self._step is not None:
                step, self._step = self._step, None
                await trio.to_thread.run_sync(remove_durably, self._path)
                await self._undo.discharge(step)
