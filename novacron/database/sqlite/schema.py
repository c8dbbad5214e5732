"""Revision and owner of a SQLite file: read, check, fill and migrate. All functions block."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from novacron.database import schema
from novacron.database.schema import PROBES, revisions, seal
from novacron.database.sqlite.connection import open_scratch, open_writer, transaction
from novacron.database.sqlite.errors import damaged, mapped_errors
from novacron.database.sqlite.integrity import explained
from novacron.database.store import DatabaseSchemaError
from novacron.record import Record
from novacron.units import NodeId


class SchemaState(Record):
    revision: str | None
    """None: it has no table at all."""
    node_id: NodeId | None
    """None: not yet written, or older than the table that holds it."""


def read_state(raw: sqlite3.Connection, path: Path) -> SchemaState:
    """Read and cross-check revision and owner.

    Raises:
      DatabaseSchemaError: newer than this release, or another program's database.
      DatabaseCorruptError: the two copies of the revision differ, a table is gone, or the owner's
        seal is broken.
      sqlite3.Error: damage that SQLite sees itself.
    """
    tables = {row[0] for row in raw.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")}
    stamp: int = raw.execute("PRAGMA user_version").fetchone()[0]
    if not tables and stamp == 0:
        return SchemaState(None, None)
    if "alembic_version" not in tables:
        if stamp == 0 and "node_identity" not in tables:
            raise DatabaseSchemaError(
                f"{path} is not a NovaCron database",
                why="it holds other tables: " + ", ".join(sorted(map(str, tables))[:3]),
                remedy="set database.path to another file",
                key="database.path",
            )
        raise damaged(path, "the table that holds the schema's version is gone")
    rows = raw.execute("SELECT version_num FROM alembic_version").fetchall()
    if not rows and stamp == 0 and "node_identity" not in tables:
        return SchemaState(None, None)
    revision = rows[0][0] if len(rows) == 1 else None
    if not isinstance(revision, str) or not revision.isascii() or not revision.isdigit():
        raise damaged(path, "the schema's version is unreadable")
    if int(revision) != stamp:
        raise damaged(path, f"its two copies of the schema's version differ ({revision}, {stamp})")
    known = revisions()
    if revision not in known:
        raise DatabaseSchemaError(
            f"the database {path} is newer than this NovaCron",
            why=f"its schema is version {revision}, this NovaCron knows up to {known[-1]}",
            remedy="start the NovaCron that wrote it or a later one, or restore the backup from "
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
                raise damaged(path, str(error)) from error
    return SchemaState(revision, _read_owner(raw, path))


def apply_snapshot(raw: sqlite3.Connection, node_id: NodeId, created: float) -> bool:
    """Fill the empty database open as *raw* and note its owner, in one transaction: a kill leaves
    it empty or whole.

    False, and nothing is changed, where the migrations have to do it: the database holds something
    already, or the snapshot is not of the newest revision.

    Raises:
      sqlite3.Error: nothing is changed.
      OSError: the snapshot cannot be read.
    """
    script = schema.SQLITE_SNAPSHOT.read_text(encoding="utf-8")
    with transaction(raw):
        if raw.execute("SELECT count(*) FROM sqlite_schema").fetchone() == (0,):
            # Not executescript: that commits before it begins.
            for statement in _statements(script):
                raw.execute(statement)
            stamped = raw.execute("SELECT version_num FROM alembic_version").fetchone()
            if stamped == (revisions()[-1],):
                write_owner(raw, node_id, created)
                return True
        raw.rollback()
        return False


def _statements(script: str) -> Iterator[str]:
    pending = ""
    for line in script.splitlines(keepends=True):
        pending += line
        if sqlite3.complete_statement(pending):
            yield pending
            pending = ""


def check_owner(state: SchemaState, path: Path, node_id: NodeId) -> None:
    """Refuse another node's database: two nodes with one state would both act on it.

    Raises:
      DatabaseSchemaError: it belongs to another node.
    """
    if state.node_id is not None and state.node_id != node_id:
        raise DatabaseSchemaError(
            f"the database {path} belongs to another node",
            why=f"it was made by node {state.node_id}, this is node {node_id}",
            remedy="give this node its own database.path, or bring back the identity.json that "
            "belongs to this database",
            key="database.path",
        )


def write_owner(raw: sqlite3.Connection, node_id: NodeId, created: float) -> None:
    """Note whose database this is, if that is not noted yet."""
    raw.execute(
        "INSERT INTO node_identity (slot, node_id, created, seal)"
        " VALUES (1, :node_id, :created, :seal) ON CONFLICT DO NOTHING",
        {"node_id": node_id, "created": created, "seal": seal(node_id, created)},
    )


def change_owner(path: Path, node_id: NodeId, now: float) -> None:
    """Make the copied database at *path* *node_id*'s. Raises DatabaseError."""
    with explained(path), closing(open_writer(path)) as raw:
        update = "UPDATE node_identity SET node_id = ?, created = ?, seal = ?"
        raw.execute(update, (node_id, now, seal(node_id, now)))


def _read_owner(raw: sqlite3.Connection, path: Path) -> NodeId | None:
    row = raw.execute("SELECT node_id, created, seal FROM node_identity").fetchone()
    if row is None:
        return None
    node_id, created, sealed = row
    if sealed != seal(node_id, created):
        raise damaged(path, "the record of its owner does not match its seal")
    return NodeId(node_id)


def fill(path: Path, node_id: NodeId, *, scratch: bool = False) -> None:
    """Bring the empty database at *path* to the newest schema and make it *node_id*'s.

    *scratch*: nothing reads the file before the caller has synced it.

    Raises:
      DatabaseError: mapped from SQLite; the database is as it was.
    """
    with mapped_errors(path):
        with closing(open_scratch(path) if scratch else open_writer(path)) as raw:
            if apply_snapshot(raw, node_id, time.time()):
                raw.execute("PRAGMA journal_mode=WAL").close()
                return
        upgrade(path)
        with closing(open_writer(path)) as raw:
            write_owner(raw, node_id, time.time())


def upgrade(path: Path, revision: str = "head") -> None:
    """Bring the database at *path* to *revision*, by default the newest, in one transaction.

    Raises:
      DatabaseError: mapped from SQLite; the schema is as it was.
    """
    from novacron.database.migrate import Migrator

    with mapped_errors(path), closing(open_writer(path)) as raw:
        migrator = Migrator("sqlite", raw)
        with transaction(raw):
            migrator.upgrade(revision)
