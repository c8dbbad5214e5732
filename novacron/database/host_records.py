"""This host's own records: its virtual machines, images and tasks.

They are in a local file whatever ``database.engine`` says, so that machines start while a server is away.

A record is a JSON text under a kind and an id, and a name that is unique among its kind in any letter
case. The owner of a kind gives its fields a meaning and reads what earlier releases wrote.
"""

from __future__ import annotations

import sqlite3
from typing import ClassVar

from novacron.database.sqlite.host_file import HostFile
from novacron.record import Record


class Put(Record):
    """Add or replace a record."""

    kind: str
    id: str
    name: str | None
    body: str


class Remove(Record):
    """Remove a record."""

    kind: str
    id: str


Change = Put | Remove


class HostRecords(HostFile):
    VERSION: ClassVar[int] = 1
    """The version of the tables. A record's own fields change without it."""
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
    HOLDS: ClassVar[str] = "the list of virtual machines"
    LOST: ClassVar[str] = "the node knows no machine"

    async def load(self, kind: str) -> list[str]:
        """Every record of *kind*, in the order of their ids. Bytes that are no UTF-8 become surrogates:
        they make that record invalid, and not the whole query."""
        rows = await self._call(
            lambda raw: raw.execute(
                "SELECT CAST(body AS BLOB) FROM record WHERE kind = ? ORDER BY id", (kind,)
            ).fetchall()
        )
        return [row[0].decode(errors="surrogateescape") for row in rows]

    async def ids(self, kind: str) -> set[str]:
        """The ids of the records of *kind*, whatever their bodies hold."""
        rows = await self._call(
            lambda raw: raw.execute("SELECT id FROM record WHERE kind = ?", (kind,)).fetchall()
        )
        return {row[0] for row in rows}

    async def apply(self, *changes: Change) -> None:
        """Make all *changes*, durably, or none.

        Raises:
          DatabaseConflictError: a name is taken.
          DatabaseError: the disk is full, or fails.
        """

        def work(raw: sqlite3.Connection) -> None:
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

        await self._change(work)
