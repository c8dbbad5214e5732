"""An operator's work on a database from outside of the node: the part that both engines share."""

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
from novacron.database.copies.loader import Loaded
from novacron.database.copies.tables import Owner, Report, Snapshot, describe
from novacron.database.schema import SQLITE_SNAPSHOT, migrations_after, revisions
from novacron.database.store import DatabaseSchemaError
from novacron.errors import NovaCronError
from novacron.record import Record
from novacron.units import NodeId


class Finding(Record):
    """One thing that is wrong."""

    what: str
    remedy: str


class Verification(Record):
    findings: list[Finding]
    notes: list[str]
    """The checks that were skipped, and why."""


class Migrated(Record):
    before: str | None
    after: str
    backup: Path | None
    """Made before; None where nothing was to be done or nothing was there."""


class Occupant(Record):
    """The content that a restoration would replace."""

    revision: str | None
    owner: str | None
    rows: int
    size: int
    """Bytes."""
    fault: str
    """Why it could not be read; empty if it could."""


class Restored(Record):
    tables: list[Loaded]
    kept: Path | None
    """Where the replaced content is now."""
    revision: str


class Operations(ABC):
    """All methods block, and raise :class:`~novacron.errors.DatabaseError`.

    Args:
      authorities: the cluster's name, then the authorities it has or had; called only where a
        cluster's data are concerned.
    """

    engine: str
    key: str
    """The key of the configuration that names the database."""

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
        self.place, self.backups = self._locate()

    @abstractmethod
    def _locate(self) -> tuple[str, Path]:
        """The database's name in messages, and the directory for backups that are given no name."""

    @property
    @abstractmethod
    def owner(self) -> Owner:
        """The owner that a restoration gives it."""

    @abstractmethod
    def status(self) -> dict[str, Any]:
        """``state`` is ``current``, ``pending``, ``absent``, or ``unusable`` with a ``fault``."""

    @abstractmethod
    def verify(self, *, full: bool) -> Verification:
        """Everything that is wrong; changes nothing. *full*: also every index against its table."""

    @abstractmethod
    def revision(self) -> str | None: ...

    @abstractmethod
    def migrate(self, report: Report) -> Migrated: ...

    @abstractmethod
    def open_snapshot(self) -> Snapshot: ...

    @abstractmethod
    def alone(self, what: str, *, force: bool) -> AbstractContextManager[None]:
        """Make sure that no node works on the database while *what* is done."""

    @abstractmethod
    def occupant(self) -> Occupant | None:
        """The content that a restoration would replace, also if it is damaged; None if there is none."""

    @abstractmethod
    def restore(self, snapshot: Snapshot, report: Report, *, keep: bool) -> Restored:
        """Replace everything by *snapshot*, within :meth:`alone`. *keep*: save the old content."""

    def owns(self, owner: Owner) -> bool:
        """Whether *owner* is this node or its cluster."""
        return owner.id in ((self._node_id,) if owner.kind == "node" else self._authorities())

    def check_adoption(self, snapshot: Snapshot) -> None:
        """Refuse another node's or cluster's data.

        Raises:
          DatabaseSchemaError: names both.
        """
        owner = snapshot.owner
        if owner is None or self.owns(owner):
            return
        raise DatabaseSchemaError(
            f"{snapshot.place} belongs to another {owner.kind}",
            why=f"it was made by {owner}, {self.place} is that of {self.owner}",
            remedy="add --adopt if its data are to become this one's",
        )

    def check_occupant(self, there: Occupant | None) -> None:
        """Refuse to replace what is another node's or cluster's: it was configured by mistake.

        Raises:
          DatabaseSchemaError: names both.
        """
        kind = self.owner.kind
        if there is None or there.owner is None or self.owns(Owner(kind, there.owner)):
            return
        raise DatabaseSchemaError(
            f"{self.place} belongs to another {kind}",
            why=f"it was made by {kind} {there.owner}, this is {self.owner}",
            remedy=f"correct {self.key}; or add --adopt if what is there is to be replaced",
            key=self.key,
        )

    def _status(self, found: Snapshot | NovaCronError | None, **more: Any) -> dict[str, Any]:
        """The status document of a database that was read, could not be read, or is absent."""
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
            "backups": _list_copies(self.backups),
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
            fault = f"it belongs to another {owner.kind}, {owner.id}, and a node here refuses it"
            document |= {"state": "unusable", "fault": fault}
        return document


def _list_copies(directory: Path) -> list[dict[str, Any]]:
    """Backups of every kind in *directory*, newest first, at most ten."""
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
        {"file": path, "made": instant(made), "size": size}
        for made, path, size in sorted(found, reverse=True)[:10]
    ]


def instant(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


def schema_findings(
    found: dict[str, str], definitions: Callable[[sqlite3.Connection], dict[str, str]], differs: str
) -> list[Finding]:
    """Compare *found* with the *definitions* of the newest schema. Migrations are written once for
    both engines, so their result in SQLite is the model. *differs*: the format of a mismatch."""
    with closing(sqlite3.connect(":memory:")) as model:
        model.executescript(SQLITE_SNAPSHOT.read_text(encoding="utf-8"))
        wanted = definitions(model)
    faults = [f"the schema has no {name}" for name in sorted(wanted.keys() - found.keys())]
    faults += [
        f"the schema has {name}, which is not NovaCron's"
        for name in sorted(found.keys() - wanted.keys())
    ]
    faults += [
        differs.format(name=name, found=found[name], wanted=wanted[name])
        for name in sorted(wanted.keys() & found.keys())
        if wanted[name] != found[name]
    ]
    remedy = "restore a backup, or undo what was done to the schema by hand"
    return [Finding(what, remedy) for what in faults]


def broken_reference(table: str, parent: str) -> Finding:
    return Finding(
        f"a row of {table} refers to a row of {parent} that is not there",
        "restore a backup, or repair the row by hand",
    )
