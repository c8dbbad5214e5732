"""Stand-ins for what the engine hands a database, and ways to look at a file from outside."""

from __future__ import annotations

import contextlib
import sqlite3
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import pytest
import trio

from novacron.component import NodeView, Progress, UndoLog
from novacron.config.schema import DatabaseSettings
from novacron.data_directory import DataDirectory
from novacron.database.component import Database
from novacron.database.sqlite.startup import OpenedDatabase, OpenOptions, open_database
from novacron.database.sqlite.store import SqliteStore
from novacron.database.store import DatabaseLimitError, Store
from novacron.environment import Identity
from novacron.errors import DatabaseError
from novacron.security import Security
from novacron.units import NodeId
from tests.waiting import DEADLINE

NODE = NodeId("11111111-1111-4111-8111-111111111111")
OTHER = NodeId("22222222-2222-4222-8222-222222222222")


class FakeIdentity:
    def __init__(self, node_id: NodeId = NODE) -> None:
        self.node_id = node_id


class FakeNode:
    boot_id = "boot-1"

    def __init__(self) -> None:
        self.said: list[str] = []

    def warn(self, message: str) -> None:
        self.said.append(message)


class FakeUndo:
    def __init__(self) -> None:
        self.steps: list[tuple[str, str, Mapping[str, Any]]] = []

    async def record(
        self, component: str, kind: str, arguments: Mapping[str, Any], *, until_stop: bool = False
    ) -> str:
        await trio.lowlevel.checkpoint()
        self.steps.append((component, kind, dict(arguments)))
        return str(len(self.steps))

    async def discharge(self, step: str) -> None:
        raise AssertionError("the engine discharges what a checkpoint covers")


class FakeProgress:
    def __init__(self) -> None:
        self.messages: list[str] = []

    def advance(self, component: str, message: str, *, extend: float = 5.0) -> None:
        self.messages.append(message)


class FakeCertificates:
    def __init__(self, authorities: tuple[str, ...]) -> None:
        self._authorities = authorities

    def cluster_hashes(self) -> tuple[str, ...]:
        return self._authorities


class FakeSecurity:
    def __init__(self, authorities: tuple[str, ...]) -> None:
        self.certificates = FakeCertificates(authorities)


class Bench:
    """One data directory and the databases booted in it."""

    def __init__(
        self,
        root: Path,
        node_id: NodeId = NODE,
        *,
        authorities: tuple[str, ...] = ("a" * 64,),
        **settings: Any,
    ) -> None:
        self.node_id = node_id
        self.data = DataDirectory(root)
        self.settings = DatabaseSettings(**settings)
        self.node = FakeNode()
        self.undo = FakeUndo()
        self.progress = FakeProgress()
        self.database = Database(
            cast(Security, FakeSecurity(authorities)),
            cast(Identity, FakeIdentity(node_id)),
            self.settings,
            self.data,
            cast(NodeView, self.node),
            cast(UndoLog, self.undo),
            cast(Progress, self.progress),
        )

    @property
    def path(self) -> Path:
        return self.database.path

    @asynccontextmanager
    async def booted(self) -> AsyncIterator[Database]:
        with trio.fail_after(DEADLINE):
            async with trio.open_nursery() as nursery:
                try:
                    await self.database.initialize(nursery)
                    yield self.database
                finally:
                    with trio.CancelScope(shield=True):
                        await self.database.shutdown()
                    nursery.cancel_scope.cancel()


async def refusal(ask: Callable[[float], Awaitable[object]]) -> DatabaseError:
    """What *ask* fails with where its deadline, in seconds, leaves time for an attempt to connect."""
    within = 0.1
    while True:
        with pytest.raises(DatabaseError) as caught:
            await ask(within)
        if not isinstance(caught.value, DatabaseLimitError):
            return caught.value
        within *= 2


def plan_for(
    root: Path, node_id: NodeId = NODE, *, check: str = "quick", **more: Any
) -> OpenOptions:
    data = DataDirectory(root)
    return OpenOptions(data.database / "novacron.db", data, node_id, check, 1.0, **more)


def open_and_close(root: Path, **options: Any) -> list[str]:
    """What a boot's opening says; the connections are closed again."""
    opening: OpenedDatabase = open_database(plan_for(root, **options))
    opening.close()
    return opening.notices


def rows(path: Path, sql: str) -> list[Any]:
    with contextlib.closing(sqlite3.connect(path)) as raw:
        return raw.execute(sql).fetchall()


def change(path: Path, *statements: str) -> None:
    with contextlib.closing(sqlite3.connect(path)) as raw:
        for statement in statements:
            raw.execute(statement)
        raw.commit()


def kept(root: Path) -> list[Path]:
    """The boxes in the quarantine."""
    area = DataDirectory(root).quarantine_area
    return sorted(area.iterdir()) if area.exists() else []


async def registrations(store: Store) -> list[Any]:
    """Node, boot, addresses and whether it runs, for each node that registered."""
    return await store.fetch_all(
        "SELECT node_id, boot_id, addresses, stopped IS NULL FROM node_registration ORDER BY 1"
    )


@asynccontextmanager
async def busy_writer(store: SqliteStore) -> AsyncIterator[None]:
    """Keep the writer's thread in a statement that takes no lock, so that changes queue up."""
    entered, let_go = threading.Event(), threading.Event()

    def hold() -> bool:
        entered.set()
        return let_go.wait(DEADLINE)

    assert store._writer._raw is not None
    store._writer._raw.create_function("hold", 0, hold)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.execute, "SELECT hold()")
        await trio.to_thread.run_sync(entered.wait, 60)
        try:
            yield
        finally:
            let_go.set()


@asynccontextmanager
async def held_connection(store: Any) -> AsyncIterator[Any]:
    """Take a connection out of a PostgreSQL store's pool."""
    connection = await store.pool.acquire(None, trio.current_time() + DEADLINE)
    try:
        yield connection
    finally:
        store.pool.release(connection)
