"""A tenant's block index: an SQLite file that maps block digests to local files.

Entries are only hints, since the receiver verifies each block's SHA-256. So eight bytes of the
digest suffice, and a corrupt index is discarded without an error.

Everything here blocks on the disk: call it in a worker thread. Indexes are thread-safe.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import os
import sqlite3
import threading
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

from novacron.durable import make_directory
from novacron.dwcp.hde.blocks.core import SCHEME, Block, FileStamp, Location
from novacron.pacing import clock
from novacron.record import Record

logger = logging.getLogger("novacron.dwcp.blocks")

FORMAT: Final = 1
MAX_CANDIDATES: Final = 4
"""Locations returned per block; more would only slow down an index with many duplicates."""
_BUSY_TIMEOUT_SECONDS: Final = 5.0
_SCHEMA: Final = """
PRAGMA auto_vacuum = INCREMENTAL;
BEGIN;
CREATE TABLE facts (name TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID;
CREATE TABLE files (
    id INTEGER PRIMARY KEY, path BLOB UNIQUE NOT NULL, size INTEGER NOT NULL,
    mtime_ns INTEGER NOT NULL, ctime_ns INTEGER NOT NULL, inode INTEGER NOT NULL, used_at REAL NOT NULL,
    blocks INTEGER NOT NULL, whole INTEGER NOT NULL
);
CREATE TABLE blocks (
    key INTEGER NOT NULL, file INTEGER NOT NULL, offset INTEGER NOT NULL, size INTEGER NOT NULL,
    PRIMARY KEY (key, file, offset)
) WITHOUT ROWID;
CREATE INDEX blocks_of_file ON blocks (file);
COMMIT;
"""


class IndexStatistics(Record):
    """Index statistics: ``size_bytes`` of the index, ``indexed_bytes`` of its files."""

    tenant: str
    files: int
    blocks: int
    size_bytes: int
    indexed_bytes: int


def index_file_name(tenant: str) -> str:
    """Return the file name of a tenant's index, hashed to prevent path injection."""
    return hashlib.sha256(b"novacron tenant" + tenant.encode()).hexdigest()[:32] + ".sqlite"


def _digest_to_index_key(digest: bytes) -> int:
    """Return a block digest's first 8 bytes as its integer key in the deduplication index."""
    return int.from_bytes(digest[:8], "big", signed=True)


class BlockIndex:
    """An open block index; files are identified by the id that :meth:`begin_file` returns."""

    def __init__(self, path: Path, connection: sqlite3.Connection) -> None:
        self.path = path
        self._connection = connection
        self._lock = threading.RLock()

    def _run_sql_query(self, statement: str, *values: object) -> list[Any]:
        with self._lock:
            return self._connection.execute(statement, values).fetchall()

    def _execute_many(self, statement: str, rows: Iterable[Sequence[object]]) -> None:
        with self._lock, self._connection:
            self._connection.executemany(statement, rows)

    def find(self, digests: Sequence[bytes]) -> list[list[Location]]:
        """Return up to :data:`MAX_CANDIDATES` locations for each block digest."""
        statement = (
            "SELECT f.id, f.path, b.offset, b.size, f.size, f.mtime_ns, f.ctime_ns, f.inode FROM blocks b "
            f"JOIN files f ON f.id = b.file WHERE b.key = ? LIMIT {MAX_CANDIDATES}"
        )
        return [
            [
                Location(file, path, FileStamp(*stamp), offset, size)
                for file, path, offset, size, *stamp in self._run_sql_query(
                    statement, _digest_to_index_key(digest)
                )
            ]
            for digest in digests
        ]

    def is_indexed(self, path: bytes, stamp: FileStamp) -> bool:
        """Return whether this version of the file is fully indexed."""
        statement = "SELECT size, mtime_ns, ctime_ns, inode FROM files WHERE path = ? AND whole"
        return stamp in self._run_sql_query(statement, path)

    @property
    def is_empty(self) -> bool:
        return not self._run_sql_query("SELECT 1 FROM blocks LIMIT 1")

    def begin_file(self, path: bytes, stamp: FileStamp) -> int:
        """Start indexing a file, replacing any entry for its path; return its id."""
        with self._lock, self._connection:
            self.remove_files(
                file for (file,) in self._run_sql_query("SELECT id FROM files WHERE path = ?", path)
            )
            cursor = self._connection.execute(
                "INSERT INTO files (path, size, mtime_ns, ctime_ns, inode, used_at, blocks, whole) "
                "VALUES (?, ?, ?, ?, ?, ?, 0, 0)",
                (path, *stamp, clock.wall()),
            )
            assert cursor.lastrowid is not None
            return cursor.lastrowid

    def add(self, file: int, blocks: Iterable[Block]) -> None:
        """Add blocks of *file* to the index, unless the file has been removed from it."""
        rows = [
            (_digest_to_index_key(digest), file, offset, size) for offset, size, digest in blocks
        ]
        count = "UPDATE files SET blocks = blocks + ? WHERE id = ?"
        with self._lock, self._connection as connection:
            if connection.execute(count, (len(rows), file)).rowcount:
                connection.executemany("INSERT OR REPLACE INTO blocks VALUES (?, ?, ?, ?)", rows)

    def mark_file_indexed(self, file: int) -> None:
        self._execute_many("UPDATE files SET whole = 1 WHERE id = ?", [(file,)])

    def touch(self, files: Iterable[int]) -> None:
        """Mark *files* as just used."""
        self._execute_many(
            "UPDATE files SET used_at = ? WHERE id = ?", [(clock.wall(), f) for f in files]
        )

    def remove_files(self, files: Iterable[int]) -> None:
        with self._lock, self._connection:
            for file in files:
                self._connection.execute("DELETE FROM blocks WHERE file = ?", (file,))
                self._connection.execute("DELETE FROM files WHERE id = ?", (file,))

    def remove_blocks(self, locations: Iterable[Location]) -> None:
        rows = [(location.file, location.offset) for location in locations]
        self._execute_many("DELETE FROM blocks WHERE file = ? AND offset = ?", rows)

    def evict(self) -> bool:
        """Evict the least recently used file from the index; return whether there was one."""
        with self._lock:
            rows = self._run_sql_query("SELECT id FROM files ORDER BY used_at LIMIT 1")
            self.remove_files(file for (file,) in rows)
            self._vacuum()
        return bool(rows)

    def oldest_used_at(self) -> float:
        """Return the last use time of the least recently used file; infinity if empty."""
        [(used_at,)] = self._run_sql_query("SELECT min(used_at) FROM files")
        return float("inf") if used_at is None else float(used_at)

    def clear(self) -> None:
        with self._lock, self._connection:
            self._connection.execute("DELETE FROM blocks")
            self._connection.execute("DELETE FROM files")
        self._vacuum()

    def _vacuum(self) -> None:
        """Return the index's free pages to the file system."""
        self._run_sql_query("PRAGMA incremental_vacuum")
        self._run_sql_query("PRAGMA wal_checkpoint(TRUNCATE)")

    def size_bytes(self) -> int:
        pragmas = "pragma_page_count, pragma_freelist_count, pragma_page_size"
        [(size,)] = self._run_sql_query(
            f"SELECT (page_count - freelist_count) * page_size FROM {pragmas}"
        )
        return int(size)

    def statistics(self) -> IndexStatistics:
        [(tenant,)] = self._run_sql_query("SELECT value FROM facts WHERE name = 'tenant'")
        [(files, blocks, size)] = self._run_sql_query(
            "SELECT count(*), sum(blocks), sum(size) FROM files"
        )
        return IndexStatistics(str(tenant), files, blocks or 0, self.size_bytes(), size or 0)

    def close(self) -> None:
        """Close the index database. Idempotent."""
        with self._lock:
            self._connection.close()


def open_index(directory: Path, tenant: str, *, sweep: bool = True) -> BlockIndex:
    """Open or create a tenant's block index, replacing a corrupt or incompatible one.

    Args:
      sweep: Remove half-indexed files. Only the node may: a command can run while it indexes.

    Raises:
      OSError, sqlite3.Error: the directory or the database is inaccessible.
    """
    path = directory / index_file_name(tenant)
    make_directory(directory)
    try:
        return _open_index_database(path, tenant, sweep)
    except (sqlite3.DatabaseError, ValueError) as exc:
        # Subclasses report locking, memory and similar errors, not corruption.
        if isinstance(exc, sqlite3.Error) and type(exc) is not sqlite3.DatabaseError:
            raise
        logger.info("recreating a block index: %s", exc, extra={"path": str(path)})
        remove_index(path)
        return _open_index_database(path, tenant, sweep)


def _open_index_database(path: Path, tenant: str, sweep: bool) -> BlockIndex:
    facts = {"format": str(FORMAT), "scheme": str(SCHEME.number), "tenant": tenant}
    connection = sqlite3.connect(
        path, timeout=_BUSY_TIMEOUT_SECONDS, isolation_level="DEFERRED", check_same_thread=False
    )
    try:
        os.chmod(path, 0o600)
        # NORMAL: a power cut may lose the last transactions, but cannot corrupt the file.
        connection.execute("PRAGMA synchronous = NORMAL")
        if connection.execute("SELECT count(*) FROM sqlite_master").fetchone()[0] == 0:
            connection.executescript(_SCHEMA)
            with connection:
                connection.executemany("INSERT INTO facts VALUES (?, ?)", facts.items())
        connection.execute("PRAGMA journal_mode = WAL").fetchone()
        found = dict(connection.execute("SELECT name, value FROM facts").fetchall())
        if found != facts:
            raise ValueError("unsupported block index format")
        index = BlockIndex(path, connection)
        if sweep:
            parts = connection.execute("SELECT id FROM files WHERE NOT whole").fetchall()
            index.remove_files([file for (file,) in parts])
    except BaseException:
        connection.close()
        raise
    return index


def remove_index(path: Path) -> None:
    """Delete an index database and its WAL files; raises OSError."""
    for end in ("", "-wal", "-shm"):
        path.with_name(path.name + end).unlink(missing_ok=True)


def read_tenant(path: Path) -> str | None:
    """Return the tenant of the index at *path*; None if it is unreadable or was renamed."""
    try:
        connection = sqlite3.connect(
            f"file:{path}?mode=ro", uri=True, timeout=_BUSY_TIMEOUT_SECONDS
        )
        with contextlib.closing(connection):
            row = connection.execute("SELECT value FROM facts WHERE name = 'tenant'").fetchone()
    except sqlite3.Error:
        return None
    if row is None or index_file_name(str(row[0])) != path.name:
        return None
    return str(row[0])
