"""This host's records of VMs, images and tasks: a local file, so VMs start in a database outage.

A record is JSON text keyed by kind and id, with a name that is unique within its kind, ignoring
case. Each kind's owner defines its fields and handles formats from earlier releases.
"""

from __future__ import annotations

import sqlite3
from typing import ClassVar

from novacron.database.sqlite.host_file import HostFile
from novacron.record import Record


class Put(Record):
    kind: str
    id: str
    name: str | None
    body: str


class Remove(Record):
    kind: str
    id: str


Change = Put | Remove


class HostRecords(HostFile):
    VERSION: ClassVar[int] = 1
    """The table schema version, independent of the record fields."""
    SCHEMA: ClassVar[str] = """
BEGIN;
CREATE TABLE record (
    kind TEXT NOT NULL, id TEXT NOT NULL, name TEXT COLLATE NOCASE, body TEXT NOT NULL,
    PRIMARY KEY (kind, id)
) WITHOUT ROWID;
CREATE UNIQUE INDEX record_name ON record (kind, name) WHERE name IS NOT NULL;
PRAGMA user_version = 1;
COMMIT;
"""
    HOLDS: ClassVar[str] = "the list of VMs"
    LOST: ClassVar[str] = "the node has no record of any VM"

    async def load(self, kind: str) -> list[str]:
        """Return all records of *kind* by id; invalid UTF-8 spoils only its own record."""
        rows = await self._call(
            lambda raw: raw.execute(
                "SELECT CAST(body AS BLOB) FROM record WHERE kind = ? ORDER BY id", (kind,)
            ).fetchall()
        )
        return [row[0].decode(errors="surrogateescape") for row in rows]

    async def ids(self, kind: str) -> set[str]:
        """Return the ids of all records of *kind*, without parsing them."""
        rows = await self._call(
            lambda raw: raw.execute("SELECT id FROM record WHERE kind = ?", (kind,)).fetchall()
        )
        return {row[0] for row in rows}

    async def apply(self, *changes: Change) -> None:
        """Apply all *changes* atomically and durably. DatabaseConflictError if a name is in use."""

        def write_changes(raw: sqlite3.Connection) -> None:
            for change in changes:
                if isinstance(change, Put):
                    raw.execute(
                        "INSERT INTO record (kind, id, name, body) VALUES (?, ?, ?, ?)"
                        " ON CONFLICT (kind, id) DO UPDATE"
                        " SET name = excluded.name, body = excluded.body",
                        tuple(change),
                    )
                else:
                    raw.execute("DELETE FROM record WHERE kind = ? AND id = ?", tuple(change))

        await self._change(write_changes)
