"""A PostgreSQL database as a snapshot to read from and as a destination to fill."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import psycopg

from novacron.database.copies.tables import (
    OWNER_TABLES,
    STAMP_TABLE,
    BackupInvalidError,
    Column,
    Owner,
    Row,
    Table,
    quoted,
    sort_by_dependency,
    sql_column_list,
)
from novacron.database.postgresql.migrate import SchemaChange
from novacron.database.postgresql.schema import list_table_names, read_authority, read_revision
from novacron.database.postgresql.session import PgSession
from novacron.database.store import DatabaseInvalidError, DatabaseSchemaError
from novacron.errors import DatabaseError

KINDS_OF_TYPES: Final = {
    "smallint": "integer",
    "integer": "integer",
    "bigint": "integer",
    "real": "real",
    "double precision": "real",
    "text": "text",
    "character varying": "text",
    "bytea": "blob",
}
"""The types that the migrations use. Booleans are stored as integers, timestamps as reals."""

SNAPSHOT_MODE: Final = "ISOLATION LEVEL REPEATABLE READ READ ONLY"
"""One snapshot for all statements; unlike SERIALIZABLE, it also works on a standby."""


class PostgresqlSnapshot:
    """The database as *session*'s transaction sees it; closes *session*. Raises DatabaseError."""

    engine = "postgresql"

    def __init__(self, session: PgSession, place: str) -> None:
        self.place = place
        self._session = session
        self.revision = require_schema_revision(session, place)
        authority = read_authority(session.fetch_row, place)
        self.owner = None if authority is None else Owner("cluster", authority)
        self.tables = postgresql_tables(session)

    def rows(self, table: Table) -> Iterator[Row]:
        return copy_out(self._session, table)

    def close(self) -> None:
        self._session.close()


class PostgresqlDestination:
    """A PostgreSQL schema to load into; the old tables are dropped in the caller's transaction."""

    def __init__(self, change: SchemaChange, place: str, revision: str) -> None:
        self.place = place
        self._change = change
        self._session = change.session
        self._revision = revision

    def prepare(self) -> tuple[Table, ...]:
        """Drop the old tables, then create and return the empty ones of the snapshot's revision."""
        existing = ", ".join(map(quoted, list_table_names(self._session.fetch_row)))
        if existing:
            # No CASCADE: objects that others built on these tables are not ours to drop.
            try:
                self._session.execute(f"DROP TABLE {existing}")
            except DatabaseInvalidError as error:
                if not isinstance(error.__cause__, psycopg.errors.DependentObjectsStillExist):
                    raise
                raise DatabaseSchemaError(
                    f"the tables in {self.place} cannot be replaced",
                    why=f"other objects depend on them: {error.why}",
                    remedy="drop those objects (psql lists them after DROP TABLE), and recreate them afterwards",
                ) from error
        self._change.upgrade(self._revision)
        tables = postgresql_tables(self._session, count=False)
        # A migration may have inserted rows into tables that refer to each other.
        self._session.execute(f"TRUNCATE {', '.join(quoted(table.name) for table in tables)}")
        return tables

    def load(self, table: Table, rows: Iterable[Row]) -> None:
        """Insert *rows* into *table*. Raises BackupInvalidError, which aborts the transaction."""
        statement = f"COPY {quoted(table.name)} ({sql_column_list(table)}) FROM STDIN"
        number = 0
        try:
            with (
                self._session.guarded() as watch,
                self._session.raw.cursor() as cursor,
                cursor.copy(statement.encode()) as copy,
            ):
                for row in rows:
                    number += 1
                    copy.write_row(row)
                    watch.note_activity()
        except DatabaseError as error:
            cause = error.__cause__
            if not isinstance(cause, psycopg.DataError | psycopg.IntegrityError):
                raise
            where = (cause.diag.context or "").partition(":")[0]
            raise BackupInvalidError(
                f"PostgreSQL rejected a row of {table.name}",
                # The server's message would quote the value.
                why=f"{type(cause).__name__} in {where or f'row {number}'}",
                remedy="correct that row in the source database, and create the backup again",
            ) from error

    def rows(self, table: Table) -> Iterator[Row]:
        """Read back the rows that were loaded into *table*."""
        yield from copy_out(self._session, table)

    def finish(self, authority: str) -> None:
        """Set sequences, migrate and record the owner. A DatabaseError aborts the transaction."""
        self._change.upgrade()
        for table, column in self._session.fetch(
            "SELECT c.relname, a.attname FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid"
            " WHERE c.relnamespace = current_schema()::regnamespace AND c.relkind = 'r'"
            " AND a.attnum > 0 AND NOT a.attisdropped AND"
            " pg_get_serial_sequence(quote_ident(c.relname), a.attname) IS NOT NULL"
        ):
            self._session.fetch(
                "SELECT setval(pg_get_serial_sequence(%s, %s)::regclass,"
                f" COALESCE((SELECT max({quoted(column)}) FROM {quoted(table)}), 0) + 1, false)",
                (quoted(table), column),
            )
        self._change.claim(authority)


def copy_out(session: PgSession, table: Table) -> Iterator[Row]:
    """Stream all rows of *table*, one at a time."""
    types = {name: kind for of, name, kind, *_ in catalogue_columns(session) if of == table.name}
    statement = f"COPY (SELECT {sql_column_list(table)} FROM {quoted(table.name)}) TO STDOUT (FORMAT BINARY)"
    with (
        session.guarded() as watch,
        session.raw.cursor() as cursor,
        cursor.copy(statement.encode()) as copy,
    ):
        copy.set_types([types[column.name] for column in table.columns])
        for row in copy.rows():
            watch.note_activity()
            yield row
            watch.note_activity()


def postgresql_tables(session: PgSession, *, count: bool = True) -> tuple[Table, ...]:
    """Return the tables to copy. Raises DatabaseSchemaError for an unsupported column type."""
    names = [
        name
        for name in list_table_names(session.fetch_row)
        if name != STAMP_TABLE and name not in OWNER_TABLES
    ]
    columns: dict[str, list[Column]] = {name: [] for name in names}
    for name, column, kind, _notnull, generated in catalogue_columns(session):
        if name not in columns or generated:
            continue
        if kind not in KINDS_OF_TYPES:
            raise DatabaseSchemaError(
                f"the table {name} cannot be copied",
                why=f"column {column} has type {kind}, which NovaCron does not use",
                remedy="move objects that are not NovaCron's to a separate schema",
            )
        columns[name].append(Column(column, KINDS_OF_TYPES[kind]))
    refers: dict[str, list[str]] = {}
    for name, other, *_ in foreign_keys(session):
        refers.setdefault(name, []).append(other)
    tables = []
    for name in names:
        rows = session.fetch_value(f"SELECT count(*) FROM {quoted(name)}") if count else 0
        tables.append(Table(name, tuple(columns[name]), rows))
    return sort_by_dependency(tables, refers)


def catalogue_columns(session: PgSession) -> list[tuple[str, str, str, bool, bool]]:
    """Return (table, name, type, not null, generated) for every column, in order."""
    return session.fetch(
        "SELECT c.relname, a.attname, format_type(a.atttypid, NULL), a.attnotnull,"
        " a.attgenerated <> '' FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid"
        " WHERE c.relnamespace = current_schema()::regnamespace AND c.relkind IN ('r', 'p')"
        " AND a.attnum > 0 AND NOT a.attisdropped ORDER BY c.relname, a.attnum"
    )


def foreign_keys(session: PgSession) -> list[tuple[str, str, list[str], list[str]]]:
    """Return (table, referenced table, columns, referenced columns) for every foreign key."""
    return session.fetch(
        "SELECT t.relname, p.relname,"
        " ARRAY(SELECT attname::text FROM unnest(conkey) WITH ORDINALITY k(n, i)"
        " JOIN pg_attribute ON attrelid = conrelid AND attnum = n ORDER BY i),"
        " ARRAY(SELECT attname::text FROM unnest(confkey) WITH ORDINALITY k(n, i)"
        " JOIN pg_attribute ON attrelid = confrelid AND attnum = n ORDER BY i)"
        " FROM pg_constraint JOIN pg_class t ON t.oid = conrelid"
        " JOIN pg_class p ON p.oid = confrelid"
        " WHERE contype = 'f' AND connamespace = current_schema()::regnamespace"
    )


def require_schema_revision(session: PgSession, place: str) -> str:
    revision = read_revision(session.fetch_row, place)
    if revision is None:
        raise DatabaseSchemaError(
            f"{place} has no NovaCron schema",
            why="the schema version table is missing",
            remedy="start a node with this database, or run novacron database migrate",
            key="database.postgresql.name",
        )
    return revision
