"""The file of what belongs to this host alone."""

import sqlite3
import stat
from contextlib import closing

import pytest

from novacron.data_directory import DataDirectory
from novacron.database.host_records import HostRecords, Put, Remove
from novacron.database.store import DatabaseConflictError, DatabaseSchemaError


@pytest.fixture
def records(tmp_path):
    return HostRecords(tmp_path / "vm" / "state.db", DataDirectory(tmp_path))


async def test_what_was_kept_is_there_after_the_next_start(records):
    await records.open()
    await records.apply(Put("machine", "1", "web", '{"a": 1}'), Put("task", "1", None, "{}"))
    await records.close()
    await records.open()
    assert await records.load("machine") == ['{"a": 1}']
    assert await records.load("image") == []
    await records.apply(Remove("machine", "1"))
    assert await records.load("machine") == []
    await records.close()


async def test_a_taken_name_keeps_nothing_of_the_change(records):
    await records.open()
    await records.apply(Put("machine", "1", "web", "{}"))
    with pytest.raises(DatabaseConflictError):
        await records.apply(Put("machine", "2", "db", "{}"), Put("machine", "3", "WEB", "{}"))
    assert len(await records.load("machine")) == 1
    await records.apply(Put("image", "3", "web", "{}"))  # Another kind has names of its own.
    await records.close()


async def test_a_damaged_file_is_kept_and_replaced_by_the_copy(records):
    await records.open()
    await records.apply(Put("machine", "1", "web", "{}"))
    await records.close()
    await records.open()
    await records.close()
    records.path.write_bytes(b"not a database, " * 1000)
    (notice,) = await records.open()
    assert "restored the backup" in notice
    assert await records.load("machine") == ["{}"]
    await records.close()
    kept = list((records.path.parents[1] / "quarantine").iterdir())
    assert [path.read_bytes()[:5] for path in kept] == [b"not a"]


async def test_the_file_of_a_newer_release_is_left_alone(records):
    await records.open()
    await records.close()
    with closing(sqlite3.connect(records.path)) as raw, raw:
        raw.execute("PRAGMA user_version = 99")
    raw.close()
    with pytest.raises(DatabaseSchemaError, match="newer release"):
        await records.open()


async def test_only_the_nodes_user_may_read_it(records):
    await records.open()
    assert stat.S_IMODE(records.path.stat().st_mode) == 0o600
    await records.close()
