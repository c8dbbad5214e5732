"""A SQLite file as a snapshot to read from and as a destination to fill."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from novacron.database.copies.tables import (
    OWNER_TABLES,
    STAMP_TABLE,
    BackupInvalidError,
    Column,
    Owner,
    Report,
    Row,
    Table,
    quoted,
    read_errors,
    sort_by_dependency,
    sql_column_list,
)
from novacron.database.schema import revisions
from novacron.database.sqlite.connection import (
    FIRST_READ,
    open_reader,
    open_scratch,
    open_with_retry,
)
from novacron.database.sqlite.files import sync_file
from novacron.database.sqlite.integrity import check_header, check_pages, errors_as_corruption
from novacron.database.sqlite.schema import initialize, read_state, upgrade, write_owner
from novacron.database.store import DatabaseCorruptError, DatabaseSchemaError, closed_on_error
from novacron.pacing import clock
from novacron.units import NodeId

FETCH_BATCH_ROWS: Final = 256

_HIDDEN_GENERATED: Final = (2, 3)
"""The ``table_xinfo`` codes of generated columns, whose values are not copied."""


class SqliteSnapshot:
    """A consistent read transaction on a SQLite database; in WAL mode it blocks no writer."""

    engine = "sqlite"

    def __init__(self, path: Path, *, busy_timeout: float) -> None:
        """Begin reading *path*; DatabaseError if it is corrupt, foreign, too new or unreadable."""
        self.place = str(path)
        self._path = path
        with read_errors(path), errors_as_corruption(path):
            check_header(path)
            self._raw = open_with_retry(open_reader, path, f"BEGIN; {FIRST_READ}", busy_timeout)
        with closed_on_error(self._raw), errors_as_corruption(path):
            state = read_state(self._raw, path)
            if state.revision is None:
                raise DatabaseSchemaError(
                    f"there is nothing to copy in {path}",
                    why="the database has no tables",
                    remedy="specify the database of a node that has booted",
                )
            self.revision: str = state.revision
            self.owner = None if state.node_id is None else Owner("node", state.node_id)
            self.tables = sqlite_tables(self._raw)

    def verify(self, report: Report) -> None:
        """Check every page, and every index against its table. Raises DatabaseCorruptError."""
        report("checking the file")
        try:
            with errors_as_corruption(self._path):
                check_pages(self._raw, self._path, full=True)
        except DatabaseCorruptError as error:
            raise DatabaseCorruptError(
                error.what, why=error.why, remedy="use another file; this one was left unchanged"
            ) from error

    def rows(self, table: Table) -> Iterator[Row]:
        yield from _read_table_rows(self._raw, table, self._path)

    def close(self) -> None:
        self._raw.close()


class SqliteDestination:
    """A new SQLite file to load. Raises SQLite's errors; call :meth:`finish`, always close it."""

    def __init__(self, path: Path, node_id: NodeId, revision: str) -> None:
        self.place = str(path)
        self._path = path
        self._node_id = node_id
        self._newest = revision == revisions()[-1]
        if self._newest:
            initialize(path, node_id, scratch=True)
        else:
            upgrade(path, revision)
        self._raw = open_scratch(path)

    def prepare(self) -> tuple[Table, ...]:
        """Begin the load transaction, empty the tables and return them."""
        self._raw.execute("BEGIN IMMEDIATE").close()
        tables = sqlite_tables(self._raw)
        for table in tables:
            # A migration may have inserted rows into a table that it created.
            self._raw.execute(f"DELETE FROM {quoted(table.name)}").close()
        return tables

    def load(self, table: Table, rows: Iterable[Row]) -> None:
        """Insert *rows* into *table*. Raises BackupInvalidError if they violate the schema."""
        values = ", ".join("?" * len(table.columns))
        insert = f"INSERT INTO {quoted(table.name)} ({sql_column_list(table)}) VALUES ({values})"
        try:
            self._raw.executemany(insert, rows).close()
        except sqlite3.IntegrityError as error:
            raise BackupInvalidError(
                f"rows of {table.name} violate the schema",
                why=str(error),
                remedy="the backup was taken from an inconsistent database; use another backup",
            ) from error

    def rows(self, table: Table) -> Iterator[Row]:
        """Read back the rows that were loaded into *table*."""
        return _read_table_rows(self._raw, table, self._path)

    def finish(self) -> None:
        """Commit, migrate to the newest revision, record the owner, and sync to disk."""
        self._raw.commit()
        broken = self._raw.execute("PRAGMA foreign_key_check").fetchone()
        if broken is not None:
            raise BackupInvalidError(
                f"rows of {broken[0]} refer to missing rows of {broken[2]}",
                why="the backup was taken from an inconsistent database",
                remedy="use another backup",
            )
        if not self._newest:
            self.close()
            upgrade(self._path)
            self._raw = open_scratch(self._path)
        write_owner(self._raw, self._node_id, clock.wall())
        self._raw.execute("PRAGMA journal_mode=WAL").close()
        self.close()
        sync_file(self._path)

    def close(self) -> None:
        self._raw.close()


def sqlite_tables(raw: sqlite3.Connection) -> tuple[Table, ...]:
    """Return the tables to copy, as the SQLite schema defines them."""
    names = [
        str(name)
        for (name,) in raw.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")
        if not name.startswith("sqlite_") and name != STAMP_TABLE and name not in OWNER_TABLES
    ]
    tables, refers = [], {}
    for name in names:
        columns = tuple(
            Column(str(column), affinity(str(declared)))
            for _cid, column, declared, _notnull, _default, _pk, hidden in raw.execute(
                f"PRAGMA table_xinfo({quoted(name)})"
            )
            if hidden not in _HIDDEN_GENERATED
        )
        (rows,) = raw.execute(f"SELECT count(*) FROM {quoted(name)}").fetchone()
        tables.append(Table(name, columns, rows))
        refers[name] = [row[2] for row in raw.execute(f"PRAGMA foreign_key_list({quoted(name)})")]
    return sort_by_dependency(tables, refers)


def affinity(declared: str) -> str:
    """Return a declared column type's affinity (https://sqlite.org/datatype3.html, 3.1)."""
    declared = declared.upper()
    if "INT" in declared:
        return "integer"
    if any(part in declared for part in ("CHAR", "CLOB", "TEXT")):
        return "text"
    if not declared or "BLOB" in declared:
        return "blob"
    if any(part in declared for part in ("REAL", "FLOA", "DOUB")):
        return "real"
    return "number"


def _read_table_rows(raw: sqlite3.Connection, table: Table, path: Path) -> Iterator[Row]:
    with errors_as_corruption(path):
        cursor = raw.execute(f"SELECT {sql_column_list(table)} FROM {quoted(table.name)}")
        while batch := cursor.fetchmany(FETCH_BATCH_ROWS):
            yield from batch
