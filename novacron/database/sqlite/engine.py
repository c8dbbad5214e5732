"""The SQLite engine: opens, checks and migrates the file at boot, then monitors its health."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import trio

from novacron.component import HEALTHY, Health, HealthDepth, HealthState
from novacron.database.engine import COMPONENT, HEARTBEAT, DatabaseEngine, EngineDependencies
from novacron.database.schema import revisions
from novacron.database.sqlite.backup import create_backup, prune_backups
from novacron.database.sqlite.errors import corrupt_error, is_out_of_space
from novacron.database.sqlite.files import file_id, suspect_marker
from novacron.database.sqlite.schema import initialize, upgrade
from novacron.database.sqlite.startup import OpenedDatabase, OpenOptions, file_errors, open_database
from novacron.database.sqlite.store import SqliteStore
from novacron.database.store import DatabaseCorruptError, DatabaseFullError, DatabaseLimitError
from novacron.errors import DatabaseError
from novacron.files.disk_full import RETRY_SECONDS

logger = logging.getLogger("novacron.database")

BACKGROUND_CHECK_TIMEOUT_SECONDS = 3600.0
"""Enough to check 180 GB on a slow disk (50 MB/s)."""


class SqliteEngine(DatabaseEngine[SqliteStore]):
    def __init__(self, path: Path, dependencies: EngineDependencies) -> None:
        super().__init__(dependencies)
        self._path = path
        self._suspect = False
        self._file_id: tuple[int, int] | None = None
        self._losses: list[str] = []

    async def open(self, nursery: trio.Nursery) -> SqliteStore:
        """Open the database file, checking, repairing and migrating it as needed."""
        options = OpenOptions(
            path=self._path,
            data=self._dependencies.data,
            node_id=self._dependencies.identity.node_id,
            check=self._settings.integrity_check,
            busy_timeout=self._settings.busy_timeout,
            thorough=self._suspect,
            progress=self._report_thread_progress,
        )
        opening = await trio.to_thread.run_sync(open_database, options)
        if opening.writer is None:
            opening = await self._migrate(options, opening)
        self._suspect = False
        for notice in opening.notices:
            self._dependencies.node.warn(notice)
            logger.warning(notice, extra={"path": str(options.path)})
        # Survives restarts of the component, so that the operator learns of the loss.
        self._losses += opening.notices
        self._file_id = opening.file_id
        store = SqliteStore(
            options.path,
            readers=self._settings.readers,
            busy_timeout=self._settings.busy_timeout,
            query_timeout=self._settings.query_timeout,
        )
        assert opening.writer is not None
        store.adopt(writer=opening.writer, reader=opening.reader, exclusive=opening.exclusive)
        self._store = store
        self.complete.set()
        if opening.unchecked:
            nursery.start_soon(self._check_in_background, store)
        if opening.exclusive:
            nursery.start_soon(_share_when_there_is_space, store)
        return store

    async def close(self) -> None:
        """Close the store, and mark the file for a full check if corruption was seen."""
        store, self._store = self._store, None
        if store is not None:
            self._suspect = self._suspect or store.damaged
            await store.close()
            if self._suspect:
                await trio.to_thread.run_sync(_mark_possibly_corrupt, store.path)

    async def health(self, store: SqliteStore, depth: HealthDepth) -> Health:
        """Check the database's health; data lost at boot keeps it degraded until the node exits."""
        health = await self._check_database_health(store, depth)
        if health.state is HealthState.HEALTHY and self._losses:
            return Health(HealthState.DEGRADED, "; ".join(self._losses), health.details)
        return health

    async def _check_database_health(self, store: SqliteStore, depth: HealthDepth) -> Health:
        if store.damaged or self._suspect:
            return Health(HealthState.UNHEALTHY, f"the database {store.path} is corrupt")
        if depth is HealthDepth.SHALLOW:
            return HEALTHY
        # Stay under the health check's deadline, so that the error names the slow step.
        seconds = depth.deadline * 0.8
        started = time.perf_counter()
        try:
            with file_errors(store.path):
                found = await trio.to_thread.run_sync(file_id, store.path)
            if found != self._file_id:
                return Health(
                    HealthState.UNHEALTHY,
                    f"the database {store.path} was moved, deleted or replaced while the node is running, and writes still go to the original file; stop the node, put that file back, and start the node",
                )
            await self._probe_heartbeat(store, seconds)
            details: dict[str, Any] = {"seconds": round(time.perf_counter() - started, 6)}
            if depth is HealthDepth.FULL:
                return await self._check_page_integrity(
                    store, seconds - details["seconds"], details
                )
            return Health(HealthState.HEALTHY, "reads and writes succeed", details)
        except (DatabaseLimitError, DatabaseFullError) as error:
            # A restart would cure neither, and reads still succeed on a full disk.
            return Health(HealthState.DEGRADED, str(error))
        except DatabaseError as error:
            return Health(HealthState.UNHEALTHY, str(error))

    async def _check_page_integrity(
        self, store: SqliteStore, seconds: float, details: dict[str, Any]
    ) -> Health:
        try:
            findings = await store.check(timeout_seconds=max(0.1, seconds))
        except DatabaseLimitError:
            return Health(
                HealthState.HEALTHY,
                "reads and writes succeed; too large to check every page in time",
                details,
            )
        if findings:
            self._suspect = True
            return Health(HealthState.UNHEALTHY, "; ".join(findings[:3]), details)
        return Health(HealthState.HEALTHY, "reads and writes succeed", details)

    def describe(self, store: SqliteStore) -> Mapping[str, Any]:
        """Return the database file's path, for the statistics."""
        return {"path": str(store.path)}

    async def _migrate(self, options: OpenOptions, opening: OpenedDatabase) -> OpenedDatabase:
        """Back up the database, record the undo step, migrate the schema and reopen."""
        current, newest = opening.state.revision, revisions()[-1]
        try:
            self._report_boot_progress(
                f"migrating the database from version {current or 'none'} to {newest}"
            )
            if current is not None:
                back_up = partial(create_backup, progress=self._report_thread_progress)
                with file_errors(options.path):
                    backup = await trio.to_thread.run_sync(
                        back_up, opening.reader, options.path, current
                    )
                await self._dependencies.undo.record(
                    COMPONENT,
                    "restore_backup",
                    {"database": str(options.path), "backup": str(backup), "revision": current},
                )
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(opening.close)
        # A single thread call, so that a cancellation cannot leak the open connections.
        migrated = await trio.to_thread.run_sync(self._migrate_schema_and_open, options, current)
        migrated.notices[:0] = opening.notices
        logger.info(
            "database migrated", extra={"path": str(options.path), "from": current, "to": newest}
        )
        return migrated

    def _migrate_schema_and_open(self, options: OpenOptions, current: str | None) -> OpenedDatabase:
        if current is None:
            initialize(options.path, options.node_id)
            return open_database(options)
        upgrade(options.path)
        # Always keep the latest backup: it is needed to roll back this boot.
        prune_backups(options.path, max(1, self._settings.backups))
        return open_database(options)

    async def _probe_heartbeat(self, store: SqliteStore, seconds: float) -> None:
        """Write the heartbeat row and read it back to prove that the database works."""
        beat = self._heartbeat_sql_parameters()
        await store.execute(HEARTBEAT, beat, timeout_seconds=seconds)
        read = "SELECT boot_id FROM node_heartbeat WHERE node_id = :node_id"
        if await store.fetch_one(read, beat, timeout_seconds=seconds) != (beat["boot_id"],):
            raise DatabaseCorruptError(
                f"the database {store.path} lost a write",
                why="the heartbeat read back differs from the one written",
                remedy="check whether another node or process writes to this file",
                key="database.path",
            )

    async def _check_in_background(self, store: SqliteStore) -> None:
        """Check all pages while serving; corruption fails the component, whose restart repairs it."""
        findings = await store.check(timeout_seconds=BACKGROUND_CHECK_TIMEOUT_SECONDS)
        if findings:
            self._suspect = True
            raise corrupt_error(store.path, "; ".join(findings[:3]))

    def _report_thread_progress(self, message: str) -> None:
        trio.from_thread.run_sync(self._report_boot_progress, message)


async def _share_when_there_is_space(store: SqliteStore) -> None:
    """Let commands such as a backup open the file again."""
    while store.exclusive:
        await trio.sleep(RETRY_SECONDS)
        if not await trio.to_thread.run_sync(is_out_of_space, store.path.parent):
            await store.try_to_share()


def _mark_possibly_corrupt(path: Path) -> None:
    """Create the marker that makes the next boot check the whole database file."""
    # If the disk is full, this process still remembers, and a new one runs its own check.
    with contextlib.suppress(OSError):
        suspect_marker(path).touch(mode=0o600)
