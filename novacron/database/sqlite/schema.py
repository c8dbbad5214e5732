"""Reads, checks, creates and migrates a SQLite file's schema and owner. All functions block."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from novacron.database import schema
from novacron.database.schema import PROBES, owner_checksum, revisions
from novacron.database.sqlite.connection import open_scratch, open_writer, transaction
from novacron.database.sqlite.errors import corrupt_error, mapped_errors
from novacron.database.sqlite.integrity import errors_as_corruption
from novacron.database.store import DatabaseSchemaError
from novacron.pacing import clock
from novacron.record import Record
from novacron.units import NodeId


class SchemaState(Record):
    revision: str | None  # None if the database has no tables
    node_id: NodeId | None
    """None if the owner is not recorded yet, or the schema predates its table."""


def read_state(raw: sqlite3.Connection, path: Path) -> SchemaState:
    """Read and validate the database's schema revision and owner.

    Raises:
      DatabaseSchemaError: The schema is newer than this release, or another program's.
      DatabaseCorruptError: The two copies of the revision differ, a table is missing, or the
        owner's seal does not match.
      sqlite3.Error: SQLite itself detected corruption.
    """
    tables = {row[0] for row in raw.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")}
    stamp: int = raw.execute("PRAGMA user_version").fetchone()[0]
    if not tables and stamp == 0:
        return SchemaState(None, None)
    if "alembic_version" not in tables:
        if stamp == 0 and "node_identity" not in tables:
            raise DatabaseSchemaError(
                f"{path} is not a NovaCron database",
                why="the file contains other tables: " + ", ".join(sorted(map(str, tables))[:3]),
                remedy="set database.path to another file",
                key="database.path",
            )
        raise corrupt_error(path, "the schema version table is missing")
    rows = raw.execute("SELECT version_num FROM alembic_version").fetchall()
    if not rows and stamp == 0 and "node_identity" not in tables:
        return SchemaState(None, None)
    revision = rows[0][0] if len(rows) == 1 else None
    if not isinstance(revision, str) or not revision.isascii() or not revision.isdigit():
        raise corrupt_error(path, "the schema version is unreadable")
    if int(revision) != stamp:
        raise corrupt_error(
            path, f"the two copies of the schema version differ ({revision}, {stamp})"
        )
    known = revisions()
    if revision not in known:
        raise DatabaseSchemaError(
            f"the database {path} is newer than this release",
            why=f"the schema version is {revision}; this release supports up to {known[-1]}",
            remedy="use the release that wrote the database or a later one, or restore the backup from "
            f"before the upgrade (see {path.parent / 'backups'})",
            key="database.path",
        )
    if revision == known[-1]:
        for probe in PROBES:
            try:
                raw.execute(probe).fetchall()
            except sqlite3.OperationalError as error:
                if getattr(error, "sqlite_errorcode", None) != sqlite3.SQLITE_ERROR:
                    raise
                raise corrupt_error(path, str(error)) from error
    return SchemaState(revision, _read_owner_node_id(raw, path))


def apply_snapshot(raw: sqlite3.Connection, node_id: NodeId, created: float) -> bool:
    """Create the schema in an empty database and record its owner, in one transaction.

    Return False, changing nothing, if migrations are needed instead: the database is not empty, or
    the snapshot is not at the latest revision.

    Raises sqlite3.Error, changing nothing, or OSError if the snapshot is unreadable.
    """
    script = schema.SQLITE_SNAPSHOT.read_text(encoding="utf-8")
    with transaction(raw):
        if raw.execute("SELECT count(*) FROM sqlite_schema").fetchone() == (0,):
            # Not executescript, which commits first.
            for statement in _split_sql_statements(script):
                raw.execute(statement)
            stamped = raw.execute("SELECT version_num FROM alembic_version").fetchone()
            if stamped == (revisions()[-1],):
                write_owner(raw, node_id, created)
                return True
        raw.rollback()
        return False


def _split_sql_statements(script: str) -> Iterator[str]:
    pending = ""
    for line in script.splitlines(keepends=True):
        pending += line
        if sqlite3.complete_statement(pending):
            yield pending
            pending = ""


def check_owner(state: SchemaState, path: Path, node_id: NodeId) -> None:
    """Raise DatabaseSchemaError if the database belongs to another node."""
    if state.node_id is not None and state.node_id != node_id:
        raise DatabaseSchemaError(
            f"the database {path} belongs to another node",
            why=f"the database was created by node {state.node_id}, but this is node {node_id}",
            remedy="give this node its own database.path, or restore the identity.json that "
            "belongs to this database",
            key="database.path",
        )


def write_owner(raw: sqlite3.Connection, node_id: NodeId, created: float) -> None:
    """Record *node_id* as the database's owner, unless it already has one."""
    raw.execute(
        "INSERT INTO node_identity (slot, node_id, created, seal)"
        " VALUES (1, :node_id, :created, :seal) ON CONFLICT DO NOTHING",
        {"node_id": node_id, "created": created, "seal": owner_checksum(node_id, created)},
    )


def change_owner(path: Path, node_id: NodeId, now: float) -> None:
    """Make *node_id* the owner of the copied database at *path*. Raises DatabaseError."""
    with errors_as_corruption(path), closing(open_writer(path)) as raw:
        update = "UPDATE node_identity SET node_id = ?, created = ?, seal = ?"
        raw.execute(update, (node_id, now, owner_checksum(node_id, now)))


def _read_owner_node_id(raw: sqlite3.Connection, path: Path) -> NodeId | None:
    row = raw.execute("SELECT node_id, created, seal FROM node_identity").fetchone()
    if row is None:
        return None
    node_id, created, sealed = row
    if sealed != owner_checksum(node_id, created):
        raise corrupt_error(path, "the owner record does not match its seal")
    return NodeId(node_id)


def initialize(path: Path, node_id: NodeId, *, scratch: bool = False) -> None:
    """Create the latest schema in the empty database at *path*, owned by *node_id*.

    With *scratch*, the caller syncs the file before anything reads it. Raises DatabaseError,
    leaving the database unchanged.
    """
    with mapped_errors(path):
        with closing(open_scratch(path) if scratch else open_writer(path)) as raw:
            if apply_snapshot(raw, node_id, clock.wall()):
                raw.execute("PRAGMA journal_mode=WAL").close()
                return
        upgrade(path)
        with closing(open_writer(path)) as raw:
            write_owner(raw, node_id, clock.wall())


def upgrade(path: Path, revision: str = "head") -> None:
    """Migrate to *revision* in one transaction; a DatabaseError leaves the schema unchanged."""
    from novacron.database.migrate import Migrator

    with mapped_errors(path), closing(open_writer(path)) as raw:
        migrator = Migrator("sqlite", raw)
        with transaction(raw):
            migrator.upgrade(revision)
