"""Database administration from outside the node: the part that both engines share."""

from __future__ import annotations

import os
import sqlite3
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any

from novacron.config.schema import DatabaseSettings
from novacron.data_directory import DataDirectory
from novacron.database.copies.loader import LoadedTable
from novacron.database.copies.tables import DatabaseSnapshot, Owner, Report, describe
from novacron.database.schema import SQLITE_SNAPSHOT, migrations_after, revisions
from novacron.database.store import DatabaseSchemaError
from novacron.errors import NovaCronError
from novacron.record import Record
from novacron.units import NodeId


class Finding(Record):
    what: str
    remedy: str


class Verification(Record):
    findings: list[Finding]
    notes: list[str]
    """The checks that were skipped, and why."""


class MigrationResult(Record):
    before: str | None
    after: str
    backup: Path | None
    """The backup taken first; None if there was nothing to migrate or back up."""


class ExistingContent(Record):
    """The content that a restore would replace."""

    revision: str | None
    owner: str | None
    rows: int
    size: int  # bytes
    fault: str
    """Why it could not be read; empty if it could."""


class RestoreResult(Record):
    tables: list[LoadedTable]
    kept: Path | None
    """Where the replaced content is now."""
    revision: str


class DatabaseAdmin(ABC):
    """Administrative operations on a database. All methods block and raise DatabaseError.

    *authorities* returns the cluster's id, then its current and former CAs; it is called only for
    cluster data.
    """

    engine: str
    key: str
    """The configuration key that names the database."""

    def __init__(
        self,
        settings: DatabaseSettings,
        data: DataDirectory,
        node_id: NodeId,
        authorities: Callable[[], tuple[str, ...]],
    ) -> None:
        self._settings = settings
        self._data = data
        self._node_id = node_id
        self._authorities = authorities
        self.place, self.backups = self._name_and_backup_directory()

    @abstractmethod
    def _name_and_backup_directory(self) -> tuple[str, Path]:
        """Return the database's display name and the default backup directory."""

    @property
    @abstractmethod
    def owner(self) -> Owner:
        """The owner that a restore assigns to the database."""

    @abstractmethod
    def status(self) -> dict[str, Any]:
        """Return the status: ``current``, ``pending``, ``absent``, or ``unusable`` with a fault."""

    @abstractmethod
    def verify(self, *, full: bool) -> Verification:
        """Check the database without changing it. *full* also checks indexes against tables."""

    @abstractmethod
    def schema_revision(self) -> str | None:
        """Return the database's schema revision; None if it has no schema."""

    @abstractmethod
    def migrate_schema(self, report: Report) -> MigrationResult:
        """Migrate the database to the newest schema revision."""

    @abstractmethod
    def open_read_snapshot(self) -> DatabaseSnapshot: ...

    @abstractmethod
    def exclusive_access(self, what: str, *, force: bool) -> AbstractContextManager[None]:
        """Ensure that no node uses the database while the operation *what* runs."""

    @abstractmethod
    def describe_existing_data(self) -> ExistingContent | None:
        """Describe the content that a restore would replace, even if corrupt; None if empty."""

    @abstractmethod
    def restore(self, snapshot: DatabaseSnapshot, report: Report, *, keep: bool) -> RestoreResult:
        """Replace the database with *snapshot*, under :meth:`exclusive_access`. *keep*: back up."""

    def owns(self, owner: Owner) -> bool:
        """Return whether *owner* is this node or its cluster."""
        return owner.id in ((self._node_id,) if owner.kind == "node" else self._authorities())

    def check_snapshot_owner(self, snapshot: DatabaseSnapshot) -> None:
        """Raise DatabaseSchemaError if *snapshot* belongs to another node or cluster."""
        owner = snapshot.owner
        if owner is None or self.owns(owner):
            return
        raise DatabaseSchemaError(
            f"{snapshot.place} belongs to another {owner.kind}",
            why=f"it was created by {owner}, but {self.place} belongs to {self.owner}",
            remedy="add --adopt to take over its data",
        )

    def check_existing_owner(self, existing: ExistingContent | None) -> None:
        """Raise DatabaseSchemaError if the database to replace is another node's or cluster's."""
        kind = self.owner.kind
        if existing is None or existing.owner is None or self.owns(Owner(kind, existing.owner)):
            return
        raise DatabaseSchemaError(
            f"{self.place} belongs to another {kind}",
            why=f"the database was created by {kind} {existing.owner}, but this is {self.owner}",
            remedy=f"correct {self.key}, or add --adopt to replace the existing content",
            key=self.key,
        )

    def _status(
        self, found: DatabaseSnapshot | NovaCronError | None, **more: Any
    ) -> dict[str, Any]:
        """Build the status document of a database that is readable, unreadable or missing."""
        document: dict[str, Any] = {
            "engine": self.engine,
            "place": self.place,
            "state": "absent",
            "fault": None,
            "revision": None,
            "newest_revision": revisions()[-1],
            "owner": None,
            **more,
            "tables": [],
            "pending": [],
            "backups": _list_backups(self.backups),
        }
        if found is None:
            return document | {"pending": migrations_after(None)}
        if isinstance(found, NovaCronError):
            return document | {"state": "unusable", "fault": str(found)}
        pending, owner = migrations_after(found.revision), found.owner
        document |= describe(found) | {
            "state": "pending" if pending else "current",
            "pending": pending,
        }
        del document["rows"]
        if owner is not None and not self.owns(owner):
            fault = f"the database belongs to another {owner.kind}, {owner.id}, so this node refuses to use it"
            document |= {"state": "unusable", "fault": fault}
        return document


def _list_backups(directory: Path) -> list[dict[str, Any]]:
    """List the ten newest backups of any kind in *directory*, newest first."""
    found = []
    try:
        with os.scandir(directory) as entries:
            for entry in entries:
                if entry.name.endswith((".db", ".ncb")) and not entry.name.startswith("."):
                    status = entry.stat()
                    found.append((status.st_mtime, entry.path, status.st_size))
    except FileNotFoundError:
        return []
    return [
        {"file": path, "made": format_utc_timestamp(made), "size": size}
        for made, path, size in sorted(found, reverse=True)[:10]
    ]


def format_utc_timestamp(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


def schema_findings(
    found: dict[str, str], definitions: Callable[[sqlite3.Connection], dict[str, str]], differs: str
) -> list[Finding]:
    """Return how the schema *found* differs from the newest, as SQLite (same migrations) has it."""
    with closing(sqlite3.connect(":memory:")) as model:
        model.executescript(SQLITE_SNAPSHOT.read_text(encoding="utf-8"))
        expected = definitions(model)
    faults = [f"the schema lacks {name}" for name in sorted(expected.keys() - found.keys())]
    faults += [
        f"the schema has an unexpected {name}" for name in sorted(found.keys() - expected.keys())
    ]
    faults += [
        differs.format(name=name, found=found[name], wanted=expected[name])
        for name in sorted(expected.keys() & found.keys())
        if expected[name] != found[name]
    ]
    remedy = "restore a backup, or undo the manual schema changes"
    return [Finding(what, remedy) for what in faults]


def foreign_key_finding(table: str, parent: str) -> Finding:
    """Return the database verification finding for a row whose parent row is missing."""
    return Finding(
        f"a row of {table} refers to a missing row of {parent}",
        "restore a backup, or repair the row by hand",
    )
