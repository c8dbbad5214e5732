"""The interface that both engines implement, and the errors they map their own to.

Statements are written once and run on SQLite and PostgreSQL:

* Parameters are named, ``:name``, and passed as a mapping. A type is cast with ``CAST(x AS t)``,
  never ``x::t``.
* Rows are tuples in the order of the select list. Values are ``None``, ``int``, ``float``,
  ``str`` and ``bytes``; booleans are stored as 0 and 1, instants as seconds since the epoch,
  JSON as text.
* Each statement is a transaction of its own. Reads see a consistent snapshot, and changes are
  serializable, also against other nodes.
* A cancelled call interrupts its statement and waits until the engine has stopped it. The call
  returns if the change was committed, and raises if it was not.
* If a server is lost between a commit and its answer, the call raises
  :class:`DatabaseOutcomeUnknownError`. Such a change is never repeated.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Protocol, TypeVar

from novacron.errors import (
    ConflictError,
    DatabaseError,
    InvalidError,
    LimitError,
    LocalProtocolError,
    TransientError,
    UnavailableError,
)
from novacron.record import Record

Value = None | int | float | str | bytes
Parameters = Mapping[str, Value]
Row = tuple[Any, ...]

FETCH_LIMIT = 10_000
"""Rows :meth:`Reader.fetch_all` returns at most by default: what a caller may hold in memory
without having thought about it. Ask for more with ``limit``."""

MAX_WAITING = 1024
"""Calls that may wait for a connection. Past it a caller is told to slow down at once, since it
would only add to a queue that is already longer than a statement deadline."""

CLOSE_GRACE = 1.0
"""Seconds a running statement gets to end by itself when the store is closed: its callers were
stopped before, so anything still running is a forgotten query."""


class DatabaseTransientError(DatabaseError, TransientError):
    """Another process held the lock too long, or the connection was lost: try again."""

    code = "database.transient"


class DatabaseConflictError(DatabaseError, ConflictError):
    """A unique or foreign key forbids it."""

    code = "database.conflict"


class DatabaseInvalidError(DatabaseError, InvalidError):
    """The statement or a value is wrong; it will fail again."""

    code = "database.invalid"


class DatabaseLimitError(DatabaseError, LimitError):
    """A deadline, a row limit, the waiting line, or memory ran out."""

    code = "database.limit"


class DatabaseUnavailableError(DatabaseError, UnavailableError):
    """The database cannot be used now: closed, not permitted, read-only, disk error."""

    code = "database.unavailable"


class DatabaseFullError(DatabaseUnavailableError):
    """No space is left where the database lies. Nothing of the change was kept."""

    code = "database.full"


class DatabaseCorruptError(DatabaseUnavailableError):
    """The stored bytes are not what was written."""

    code = "database.corrupt"


class DatabaseAwayError(DatabaseUnavailableError):
    """The server does not answer, or is starting or stopping. Nothing was changed; it is looked
    for in the background, and until it is found every call fails at once."""

    code = "database.away"
    retryable = True


class DatabaseReadOnlyError(DatabaseUnavailableError):
    """The server takes no changes: it is a standby, perhaps about to be promoted, or was made
    read-only. Nothing was changed."""

    code = "database.read_only"
    retryable = True


class DatabaseStaleError(DatabaseUnavailableError):
    """The server takes changes, and another one has been promoted in its place: what is written to it
    would be lost. Nothing was changed; the other one is looked for in the background."""

    code = "database.stale"
    retryable = True


class DatabaseCredentialsError(DatabaseUnavailableError):
    """The server does not let this node in."""

    code = "database.credentials"


class DatabaseTlsError(DatabaseUnavailableError):
    """The server's certificate does not prove that it is the server that was asked for, or there is
    no agreement on TLS."""

    code = "database.tls"


class DatabaseConnectionsError(DatabaseUnavailableError):
    """The server has as many connections as it takes."""

    code = "database.connections"
    retryable = True


class DatabaseOutcomeUnknownError(DatabaseUnavailableError):
    """The connection was lost after a commit was sent and before its answer came: the change is
    there whole, or not at all. Never repeated by itself; read before repeating."""

    code = "database.outcome_unknown"


class DatabaseSchemaError(DatabaseConflictError):
    """The database belongs to newer code, to another node, or to another program."""

    code = "database.schema"


class DatabaseMisuseError(DatabaseError, LocalProtocolError):
    """Our bug: the store was used in a way its contract forbids."""

    code = "database.misuse"


def busy_error(why: str, key: str) -> DatabaseLimitError:
    return DatabaseLimitError(
        "the database is busy",
        why=why,
        remedy="slow down and try again, or raise the limit",
        key=key,
    )


def closed_error() -> DatabaseUnavailableError:
    return DatabaseUnavailableError(
        "the database is closed",
        why="the node is stopping, or its database component is not running",
        remedy="try again when the node is ready",
    )


def bad_statement(why: str) -> DatabaseInvalidError:
    return DatabaseInvalidError(
        "the database refused a statement",
        why=why,
        remedy="this is a defect in NovaCron; report it with this message",
    )


def too_many_rows(limit: int) -> DatabaseLimitError:
    return DatabaseLimitError(
        "a query has too many rows", why=f"more than {limit}", remedy="narrow it"
    )


def stray_transaction() -> DatabaseMisuseError:
    return DatabaseMisuseError("a statement left a transaction open", why="BEGIN was sent")


class StoreStatistics(Record):
    """Counted since the store was opened."""

    engine: str
    reads: int
    writes: int
    errors: int
    waiting: int
    """Calls that wait for a connection at this moment."""
    connections: int
    """Connections that are open at this moment."""


class Reader(Protocol):
    """The reading half of a store. All *within* values are seconds and include the wait for a
    connection; ``None`` takes the configured ``database.query_timeout``."""

    async def fetch_all(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        limit: int = FETCH_LIMIT,
        within: float | None = None,
    ) -> list[Row]:
        """All rows, :class:`DatabaseLimitError` if there are more than *limit*."""
        ...

    async def fetch_one(
        self, sql: str, parameters: Parameters | None = None, *, within: float | None = None
    ) -> Row | None:
        """The first row, or None."""
        ...


class Store(Reader, Protocol):
    """One database. Its opener calls :meth:`close`."""

    @property
    def engine(self) -> str:
        """``sqlite`` or ``postgresql``."""
        ...

    async def execute(
        self, sql: str, parameters: Parameters | None = None, *, within: float | None = None
    ) -> int:
        """Run one changing statement durably, as a transaction of its own; the rows changed."""
        ...

    async def check(self, *, within: float | None = None) -> list[str]:
        """The faults that the engine finds in its own storage."""
        ...

    def statistics(self) -> StoreStatistics: ...

    async def close(self) -> None:
        """Refuse new calls, let running statements end for a moment, interrupt the rest, close
        every connection. Harmless when repeated."""
        ...


class _Closable(Protocol):
    def close(self) -> None: ...


C = TypeVar("C", bound=_Closable)


@contextmanager
def closed_on_error(resource: C) -> Iterator[C]:
    """Close *resource* if the block raises; otherwise it stays open for the caller."""
    try:
        yield resource
    except BaseException:
        resource.close()
        raise
