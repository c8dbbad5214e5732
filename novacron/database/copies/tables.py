"""An engine-neutral table model, shared by both databases and by backup files."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Protocol

import msgpack  # type: ignore[import-untyped]

from novacron.database.store import DatabaseUnavailableError
from novacron.errors import ConflictError, DatabaseError, InvalidError
from novacron.record import Record

KINDS: Final = ("integer", "real", "text", "blob", "number")
"""The declared types of columns. ``number`` is SQLite's NUMERIC: integer or real."""

OWNER_TABLES: Final = frozenset(("node_identity", "cluster_identity"))
"""These identify the owner and are not copied: a restored database belongs to the node that
restores it, and the backup's header records the former owner."""

STAMP_TABLE: Final = "alembic_version"
"""Holds the schema revision; written by the migrations."""

_MODULUS: Final = 1 << 128


class BackupInvalidError(DatabaseError, InvalidError):
    """The file is not a backup, or is incomplete or corrupt."""

    code = "database.backup_invalid"


class BackupExistsError(DatabaseError, ConflictError):
    """The backup's target file exists; it is never overwritten."""

    code = "database.backup_exists"


class DatabaseInUseError(DatabaseError, ConflictError):
    """A running node is using the database."""

    code = "database.in_use"


class DatabaseNotEmptyError(DatabaseError, ConflictError):
    """The database has content, and replacing it was not confirmed."""

    code = "database.not_empty"


class Column(Record):
    name: str
    kind: str  # one of KINDS


class Table(Record):
    name: str
    columns: tuple[Column, ...]
    rows: int


class Owner(Record):
    """The owner of a database: a node (its ID) or a cluster (the SHA-256 of its CA's key)."""

    kind: str  # "node" or "cluster"
    id: str

    def __str__(self) -> str:
        return f"{self.kind} {self.id}"


Row = Sequence[Any]


class Report(Protocol):
    """A progress callback, called for every batch; it must be quick."""

    def __call__(self, step: str, rows: int = 0, total: int = 0, size: int = 0, /) -> None:
        """Report that *step* has done *rows* of *total* rows and *size* bytes."""


class DatabaseSnapshot(Protocol):
    """A point-in-time view of a database. The caller must :meth:`close` it."""

    place: str  # for messages
    engine: str
    revision: str
    owner: Owner | None
    tables: tuple[Table, ...]
    """Excludes the owner and revision tables; referenced tables come first."""

    def rows(self, table: Table) -> Iterator[Row]:
        """Yield all rows of *table*. Read each table to its end, in the order of :attr:`tables`."""

    def close(self) -> None: ...


class RestoreTarget(Protocol):
    """A database being loaded. Nothing is visible to others until it is committed."""

    place: str

    def prepare(self) -> tuple[Table, ...]:
        """Create and return the empty tables of the snapshot's revision."""

    def load(self, table: Table, rows: Iterable[Row]) -> None:
        """Insert *rows*, whose columns are in the order of *table*."""

    def rows(self, table: Table) -> Iterator[Row]:
        """Read back the inserted rows, with the columns of *table*."""


class RowChecksum:
    """An order-independent count and checksum of rows, since engines sort text differently.

    The sum modulo 2^128 of the rows' BLAKE2b hashes (a multiset hash: Bellare and Micciancio, "A
    New Paradigm for Collision-Free Hashing", 1997). It detects corruption, not tampering.
    """

    __slots__ = ("_kinds", "_pack", "rows", "value")

    def __init__(self, kinds: Sequence[str]) -> None:
        self._kinds = tuple(kinds)
        self._pack: Callable[[object], bytes] = msgpack.Packer(autoreset=True).pack
        self.rows = 0
        self.value = 0

    def add_row(self, row: Row) -> None:
        data = self._pack(
            [normalize_value(v, kind) for v, kind in zip(row, self._kinds, strict=True)]
        )
        hashed = hashlib.blake2b(data, digest_size=16).digest()
        self.rows += 1
        self.value = (self.value + int.from_bytes(hashed, "big")) % _MODULUS

    @property
    def hexdigest(self) -> str:
        return f"{self.value:032x}"


def normalize_value(value: Any, kind: str) -> Any:
    """Normalise *value* for a column of *kind*, so that both engines yield the same checksum."""
    if kind == "real" and isinstance(value, int):
        return float(value)
    if isinstance(value, float):
        if value == 0.0:
            # -0.0 and 0.0 are equal to a database, which may store either.
            return 0.0
        if kind in ("integer", "number") and value.is_integer() and abs(value) < 2**63:
            return int(value)
    return value


def sort_by_dependency(
    tables: Iterable[Table], references: Mapping[str, Iterable[str]]
) -> tuple[Table, ...]:
    """Sort *tables* so that referenced ones come first. Raises BackupInvalidError on a cycle."""
    left = {table.name: table for table in sorted(tables)}
    found: list[Table] = []
    while left:
        ready = [
            name
            for name in left
            if not any(other in left and other != name for other in references.get(name, ()))
        ]
        if not ready:
            raise BackupInvalidError(
                "cannot order the tables by their foreign keys",
                why="the references form a cycle: " + ", ".join(sorted(left)),
                remedy="this is a defect in NovaCron; report it with this message",
            )
        found += [left.pop(name) for name in ready]
    return tuple(found)


def quoted(name: str) -> str:
    """Quote *name* as an SQL identifier for both engines."""
    return '"' + name.replace('"', '""') + '"'


def sql_column_list(table: Table) -> str:
    return ", ".join(quoted(column.name) for column in table.columns)


@contextmanager
def read_errors(path: Path) -> Iterator[None]:
    """Convert an OSError from reading *path* into DatabaseUnavailableError."""
    try:
        yield
    except OSError as error:
        raise DatabaseUnavailableError(
            f"cannot read {path}",
            why=error.strerror or type(error).__name__,
            remedy="specify an existing file that you may read",
        ) from error


def describe(snapshot: DatabaseSnapshot) -> dict[str, Any]:
    """Return the JSON fields that describe a database or a backup in command output."""
    return {
        "engine": snapshot.engine,
        "revision": snapshot.revision,
        "owner": None if snapshot.owner is None else str(snapshot.owner),
        "rows": sum(table.rows for table in snapshot.tables),
        "tables": [{"table": table.name, "rows": table.rows} for table in snapshot.tables],
    }
