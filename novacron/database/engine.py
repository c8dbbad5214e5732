"""The lifecycle that both engines share: open a store, check its health, close it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any, Generic, TypeVar

import trio

from novacron.component import Health, HealthDepth, NodeView, Progress, UndoLog
from novacron.config.schema import DatabaseSettings
from novacron.data_directory import DataDirectory
from novacron.database.store import Parameters, Store
from novacron.environment import Identity
from novacron.pacing import clock
from novacron.record import Record
from novacron.security import Security

COMPONENT = "database"

HEARTBEAT = (
    "INSERT INTO node_heartbeat (node_id, boot_id, beat) VALUES (:node_id, :boot_id, :beat)"
    " ON CONFLICT (node_id) DO UPDATE SET boot_id = excluded.boot_id, beat = excluded.beat"
)
"""The write of a deep health check."""

S = TypeVar("S", bound=Store)


class EngineDependencies(Record):
    security: Security
    identity: Identity
    settings: DatabaseSettings
    data: DataDirectory
    node: NodeView
    undo: UndoLog
    progress: Progress


class DatabaseEngine(ABC, Generic[S]):
    """A database engine's lifecycle; reopened when the component restarts."""

    def __init__(self, dependencies: EngineDependencies) -> None:
        self._dependencies = dependencies
        self._settings = dependencies.settings
        self._store: S | None = None
        self.complete = trio.Event()
        """Set once the store is usable. Until then, its calls fail with the reason."""

    @abstractmethod
    async def open(self, nursery: trio.Nursery) -> S:
        """Open the store, verify its integrity and owner, and migrate it to the latest schema.

        Raises DatabaseError if the database is unusable; retryable if that may be temporary.
        """

    async def close(self) -> None:
        """Close the store, even after an interrupted :meth:`open` (idempotent)."""
        store, self._store = self._store, None
        if store is not None:
            await store.close()

    @abstractmethod
    async def health(self, store: S, depth: HealthDepth) -> Health:
        """Check the health of the database behind *store*."""

    @abstractmethod
    def describe(self, store: S) -> Mapping[str, Any]:
        """Return the database's location, for the component's statistics."""

    def _heartbeat_sql_parameters(self) -> Parameters:
        """Return the node ID, boot ID and time for this node's heartbeat in the database."""
        node_id, boot_id = self._dependencies.identity.node_id, self._dependencies.node.boot_id
        return {"node_id": node_id, "boot_id": boot_id, "beat": clock.wall()}

    def _report_boot_progress(self, message: str, extend_seconds: float = 10.0) -> None:
        """Report the database's progress during node startup and extend its start timeout."""
        self._dependencies.progress.advance(COMPONENT, message, extend=extend_seconds)
