"""The database component: opens, checks and migrates the node's database at boot."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, ClassVar

import trio

from novacron.component import (
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    NodeView,
    ObservableComponent,
    PatientComponent,
    Phase,
    Progress,
    UndoHandler,
    UndoLog,
)
from novacron.config.schema import DatabaseSettings
from novacron.data_directory import DataDirectory
from novacron.database.engine import COMPONENT, DatabaseEngine, EngineDependencies
from novacron.database.store import DatabaseUnavailableError, Store
from novacron.durable import check_directory, refuse_dangling_link
from novacron.environment import Identity
from novacron.security import Security


def _undo_schema_migration(arguments: Mapping[str, Any]) -> None:
    from novacron.database.sqlite.backup import undo_migration

    undo_migration(arguments)


class Database(PatientComponent, ObservableComponent):
    """The node's database component. Do not cache :attr:`store`: a restart replaces it."""

    name: ClassVar[str] = COMPONENT
    phase: ClassVar[Phase] = Phase.CORE
    criticality: ClassVar[Criticality] = Criticality.CRITICAL
    undo_handlers: ClassVar[Mapping[str, UndoHandler]] = {"restore_backup": _undo_schema_migration}

    def __init__(
        self,
        security: Security,
        identity: Identity,
        settings: DatabaseSettings,
        data: DataDirectory,
        node: NodeView,
        undo: UndoLog,
        progress: Progress,
    ) -> None:
        self._settings = settings
        self.path = Path(settings.path or data.database / "novacron.db")
        self._dependencies = EngineDependencies(
            security, identity, settings, data, node, undo, progress
        )
        self._engine: DatabaseEngine[Any] | None = None
        self._store: Store | None = None

    @property
    def store(self) -> Store:
        """The open store. Raises :class:`DatabaseUnavailableError` if it is not open."""
        if self._store is None:
            raise DatabaseUnavailableError(
                "the database is not open",
                why="the database component has not started or has stopped",
                remedy="try again when the node is ready",
            )
        return self._store

    def preflight(self) -> None:
        """Check that the credentials are readable or the SQLite file can be created; open nothing."""
        if self._settings.engine == "postgresql":
            from novacron.database.postgresql.target import PgTarget

            target = PgTarget(self._settings.postgresql, query_timeout=self._settings.query_timeout)
            with closing(target):
                for endpoint in target.endpoints:
                    target.parameters(endpoint, None)
            return
        from novacron.database.sqlite.startup import file_errors

        with file_errors(self.path):
            refuse_dangling_link(self.path)
            check_directory(self.path.parent)

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Open the database or raise DatabaseError; :attr:`complete` awaits an absent server."""
        if self._engine is None:
            # Reused across restarts, because it tracks data loss in this process.
            self._engine = await self._import_and_create_engine()
        self._store = await self._engine.open(nursery)

    @property
    def complete(self) -> trio.Event:
        """The event that is set once the database is usable."""
        assert self._engine is not None
        return self._engine.complete

    async def _import_and_create_engine(self) -> DatabaseEngine[Any]:
        if self._settings.engine == "postgresql":
            # In a thread, since its driver takes a tenth of a second to import.
            return await trio.to_thread.run_sync(_create_postgresql_engine, self._dependencies)
        from novacron.database.sqlite.engine import SqliteEngine

        return SqliteEngine(self.path, self._dependencies)

    async def shutdown(self) -> None:
        self._store = None
        if self._engine is not None:
            await self._engine.close()

    async def health_check(self, depth: HealthDepth) -> Health:
        """Check the database's health. An unreachable server is only degraded: no restart."""
        if self._engine is None or self._store is None:
            return Health(HealthState.UNKNOWN, "not open")
        return await self._engine.health(self._store, depth)

    def statistics(self) -> Mapping[str, Any]:
        """Return the database's location and its statement and connection counts."""
        if self._engine is None or self._store is None:
            return {}
        return {**self._engine.describe(self._store), **self._store.statistics()._asdict()}


def _create_postgresql_engine(dependencies: EngineDependencies) -> DatabaseEngine[Any]:
    from novacron.database.postgresql.engine import PostgresqlEngine

    return PostgresqlEngine(dependencies)
