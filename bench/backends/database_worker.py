"""Worker that takes one sample of the database benchmark, with JSON on standard input and output.

The component starts as on a node, with stub dependencies. The driver runs the same statements
directly, or (``hops``) in Trio's worker threads, the minimum cost of a blocking driver on Trio.
"""

from __future__ import annotations

import contextlib
import json
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, cast

import trio

from bench.harness import percentile
from novacron.component import NodeView, Progress, UndoLog
from novacron.config.schema import DatabaseSettings, PostgresqlSettings
from novacron.data_directory import DataDirectory
from novacron.database import Database
from novacron.environment import Identity
from novacron.security import Security

ROW_COUNT = 10_000
TABLE = "CREATE TABLE item (id BIGINT PRIMARY KEY, name TEXT NOT NULL, size BIGINT NOT NULL)"
FILL = (
    "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < :rows)"
    " INSERT INTO item SELECT i, 'item ' || i, i FROM n"
)
READ = "SELECT id, name, size FROM item WHERE id = :id"
WRITE = "UPDATE item SET size = size + 1 WHERE id = :id"

Operation = Callable[[int], object]
_WARM_UP_SHARE = 0.15
"""Unmeasured time, relative to the sample, for opening connections and preparing statements."""


class _NodeStub:
    """Stub for the database component's dependencies."""

    boot_id = "bench"
    node_id = "11111111-1111-4111-8111-111111111111"
    certificates: _NodeStub

    def cluster_hashes(self) -> tuple[str, ...]:
        return ("b" * 64,)

    def warn(self, message: str) -> None:
        sys.stderr.write(f"{message}\n")

    def advance(self, component: str, message: str, *, extend: float = 5.0) -> None:
        pass


def build_database(request: dict[str, Any]) -> Database:
    stub = _NodeStub()
    stub.certificates = stub
    if request["engine"] == "sqlite":
        settings = DatabaseSettings(path=request["path"])
    else:
        changes = {**request["postgresql"], "hosts": tuple(request["postgresql"]["hosts"])}
        settings = DatabaseSettings(engine="postgresql", postgresql=PostgresqlSettings(**changes))
    return Database(
        cast(Security, stub),
        cast(Identity, stub),
        settings,
        DataDirectory(Path(request["directory"])),
        cast(NodeView, stub),
        cast(UndoLog, stub),
        cast(Progress, stub),
    )


class LatencyRecorder:
    """Records the latency of operations between the warm-up and the end of the sample."""

    def __init__(self, seconds: float) -> None:
        self.begin = time.perf_counter() + seconds * _WARM_UP_SHARE
        self.end = self.begin + seconds
        self.latencies: list[float] = []

    def record(self, started: float) -> bool:
        """Record one operation's latency, and return whether to continue."""
        now = time.perf_counter()
        if started >= self.begin and now <= self.end:
            self.latencies.append(now - started)
        return now < self.end

    def summarize(self) -> dict[str, float]:
        seconds = self.end - self.begin
        return {
            "rate": len(self.latencies) / seconds,
            "p50_us": percentile(self.latencies, 0.50) * 1e6,
            "p99_us": percentile(self.latencies, 0.99) * 1e6,
        }


# --- Through the component ----------------------------------------------------------------------


async def measure_component(request: dict[str, Any]) -> dict[str, float]:
    database = build_database(request)
    async with trio.open_nursery() as nursery:
        await database.initialize(nursery)
        if request["work"] == "fill":
            await database.store.execute(TABLE)
            await database.store.execute(FILL, {"rows": ROW_COUNT})
            figures: dict[str, float] = {}
        else:
            clock = LatencyRecorder(request["seconds"])
            operation = component_operation(database, request["work"])
            async with trio.open_nursery() as tasks:
                for number in range(request["tasks"]):
                    tasks.start_soon(_repeat_operation, operation, clock, number)
            figures = clock.summarize()
        await database.shutdown()
        nursery.cancel_scope.cancel()
    return figures


async def _repeat_operation(
    operation: Callable[[int], Awaitable[object]], clock: LatencyRecorder, number: int
) -> None:
    rng = random.Random(number)
    while True:
        row = rng.randrange(ROW_COUNT)
        started = time.perf_counter()
        await operation(row)
        if not clock.record(started):
            return


def component_operation(database: Database, work: str) -> Callable[[int], Awaitable[object]]:
    async def read(row: int) -> object:
        return await database.store.fetch_one(READ, {"id": row})

    async def write(row: int) -> object:
        return await database.store.execute(WRITE, {"id": row})

    return {"read": read, "write": write}[work]


# --- The bare driver ----------------------------------------------------------------------------


def measure_driver(request: dict[str, Any]) -> dict[str, float]:
    """Measure the bare database driver with one thread and one connection per task."""
    clock = LatencyRecorder(request["seconds"])
    threads = request["tasks"]

    def loop(number: int) -> None:
        rng = random.Random(number)
        with open_driver(request) as operation:
            while True:
                row = rng.randrange(ROW_COUNT)
                started = time.perf_counter()
                operation(row)
                if not clock.record(started):
                    return

    if threads == 1:
        loop(0)
    else:
        group = [threading.Thread(target=loop, args=(number,)) for number in range(threads)]
        for thread in group:
            thread.start()
        for thread in group:
            thread.join()
    return clock.summarize()


async def measure_thread_hops(request: dict[str, Any]) -> dict[str, float]:
    """Measure the driver in Trio's threads, with a connection per task (one for SQLite writes)."""
    alone = request["engine"] == "sqlite" and request["work"] != "read"
    with contextlib.ExitStack() as stack:
        free = [
            stack.enter_context(open_driver(request))
            for _ in range(1 if alone else request["tasks"])
        ]
        turns = trio.Semaphore(len(free))
        clock = LatencyRecorder(request["seconds"])

        async def operation(row: int) -> object:
            async with turns:
                work = free.pop()
                try:
                    return await trio.to_thread.run_sync(work, row)
                finally:
                    free.append(work)

        async with trio.open_nursery() as tasks:
            for number in range(request["tasks"]):
                tasks.start_soon(_repeat_operation, operation, clock, number)
    return clock.summarize()


@contextlib.contextmanager
def open_driver(request: dict[str, Any]) -> Iterator[Operation]:
    opened = _sqlite_driver if request["engine"] == "sqlite" else _postgresql_driver
    with opened(request) as operation:
        yield operation


@contextlib.contextmanager
def _sqlite_driver(request: dict[str, Any]) -> Iterator[Operation]:
    from novacron.database.sqlite.connection import open_reader, open_writer

    # Use the store's journal and sync settings.
    opener = open_reader if request["work"] == "read" else open_writer
    raw = opener(Path(request["path"]))
    # On concurrent opens one connection recovers the WAL and the rest wait, as in the store.
    raw.execute("PRAGMA busy_timeout=5000").close()

    def read(row: int) -> object:
        return raw.execute(READ, {"id": row}).fetchone()

    def write(row: int) -> object:
        return raw.execute(WRITE, {"id": row}).rowcount

    with contextlib.closing(raw):
        yield {"read": read, "write": write}[request["work"]]


@contextlib.contextmanager
def _postgresql_driver(request: dict[str, Any]) -> Iterator[Operation]:
    import psycopg

    read_sql, write_sql = (sql.replace(":id", "%(id)s") for sql in (READ, WRITE))
    connection = psycopg.connect(request["dsn"], autocommit=True)

    def read(row: int) -> object:
        return connection.execute(read_sql, {"id": row}).fetchone()

    def write(row: int) -> object:
        return connection.execute(write_sql, {"id": row}).rowcount

    operations = {"read": read, "write": write}
    with contextlib.closing(connection):
        yield operations[request["work"]]


def main() -> None:
    request = json.loads(sys.stdin.read())
    if request["subject"] == "driver":
        figures = measure_driver(request)
    elif request["subject"] == "hops":
        figures = trio.run(measure_thread_hops, request)
    else:
        figures = trio.run(measure_component, request)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
