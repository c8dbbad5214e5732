"""SQLite files open on a disk without a free block, and take changes again when it has space."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest
import trio

from novacron.component import HealthDepth, HealthState
from novacron.data_directory import DataDirectory
from novacron.database.host_records import HostRecords, Put
from novacron.database.sqlite import engine
from novacron.database.store import DatabaseFullError
from tests.chaos.faults import no_room
from tests.database.support import Bench

INSERT = "INSERT INTO node_heartbeat VALUES (:id, 'boot', 1.5)"
COUNT = "SELECT count(*) FROM node_heartbeat"


def is_readable_by_another_process(path):
    read = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('PRAGMA schema_version')"
    return subprocess.run([sys.executable, "-c", read, path], capture_output=True).returncode == 0


async def crash_with_commits_in_the_wal(root, commits):
    """Leave in *root* what a killed node leaves: a database, and a WAL without its index."""
    bench = Bench(root)
    async with bench.booted():
        pass
    bench.data.boot.mkdir()
    (bench.data.boot / "last-known-good.json").touch()
    with closing(sqlite3.connect(bench.path, isolation_level=None)) as raw:
        for number in range(commits):
            raw.execute(INSERT, {"id": str(number)})
        shutil.copytree(bench.path.parent, root / "copy", ignore=shutil.ignore_patterns("*-shm"))
    shutil.rmtree(bench.path.parent)
    (root / "copy").rename(bench.path.parent)
    return bench


async def test_host_records_are_readable_on_a_full_disk_and_writable_afterwards(small_disk):
    records = HostRecords(small_disk / "vm" / "state.db", DataDirectory(small_disk))
    await records.open()
    await records.apply(Put("machine", "1", "web", "{}"))
    await records.close()
    with no_room(small_disk):
        assert await records.open() == []
        assert await records.ids("machine") == {"1"}
        with pytest.raises(DatabaseFullError):
            await records.apply(Put("machine", "2", "db", "{}"))
        assert await records.ids("machine") == {"1"}
        assert not is_readable_by_another_process(records.path)
    await records.apply(Put("machine", "2", "db", "{}"))
    assert await records.ids("machine") == {"1", "2"}
    assert is_readable_by_another_process(records.path)
    await records.close()


async def test_the_database_keeps_the_commits_of_a_crashed_node_on_a_full_disk(
    small_disk, monkeypatch
):
    monkeypatch.setattr(engine, "RETRY_SECONDS", 0.01)
    bench = await crash_with_commits_in_the_wal(small_disk, 5)
    with ExitStack() as filled:
        filled.enter_context(no_room(small_disk))
        async with bench.booted() as database:
            store = database.store
            assert await store.fetch_one(COUNT) == (5,)
            assert (await database.health_check(HealthDepth.DEEP)).state is HealthState.DEGRADED
            assert not is_readable_by_another_process(bench.path)
            filled.close()
            written = 0
            while store.exclusive:
                await store.execute(INSERT, {"id": f"later {written}"})
                written += 1
                await trio.sleep(0.01)
            assert await store.fetch_one(COUNT) == (5 + written,)
            assert (await database.health_check(HealthDepth.DEEP)).state is HealthState.HEALTHY
            assert is_readable_by_another_process(bench.path)
    assert bench.node.said == []


async def test_a_corrupt_wal_stays_untouched_until_there_is_space_to_quarantine_it(small_disk):
    bench = await crash_with_commits_in_the_wal(small_disk, 5)
    wal = bench.path.with_name("novacron.db-wal")
    damaged = bytearray(wal.read_bytes())
    damaged[len(damaged) // 3] ^= 0xFF
    wal.write_bytes(damaged)
    with no_room(small_disk), pytest.raises(ExceptionGroup) as caught:
        async with bench.booted():
            pass
    assert caught.group_contains(DatabaseFullError)
    assert wal.read_bytes() == damaged
