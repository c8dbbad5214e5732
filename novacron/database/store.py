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
* If the connection is lost before a commit is acknowledged, the call raises
  :class:`DatabaseOutcomeUnknownError`. Such a change is never retried.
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

DEFAULT_MAX_ROWS = 10_000
"""Bounds the memory use of :meth:`Reader.fetch_all`; pass ``limit`` for more."""

MAX_WAITING = 1024
"""Calls that may queue for a connection. More would only time out, so they fail immediately."""

CLOSE_GRACE_SECONDS = 1.0
"""How long running statements may continue on close. Their callers have already stopped."""


class DatabaseTransientError(DatabaseError, TransientError):
    """A lock wait timed out or the connection was lost; retry the call."""

    code = "database.transient"


class DatabaseConflictError(DatabaseError, ConflictError):
    """A unique or foreign key constraint was violated."""

    code = "database.conflict"


class DatabaseInvalidError(DatabaseError, InvalidError):
    """The statement or a value is invalid; retrying will not help."""

    code = "database.invalid"


class DatabaseLimitError(DatabaseError, LimitError):
    """A timeout, row limit, queue limit or memory limit was exceeded."""

    code = "database.limit"


class DatabaseUnavailableError(DatabaseError, UnavailableError):
    """The database cannot be used now: closed, not permitted, read-only, disk error."""

    code = "database.unavailable"


class DatabaseFullError(DatabaseUnavailableError):
    """The database's disk is full. The change was rolled back."""

    code = "database.full"


class DatabaseCorruptError(DatabaseUnavailableError):
    code = "database.corrupt"


class DatabaseUnreachableError(DatabaseUnavailableError):
    """The server is unreachable; nothing was changed. Calls fail fast until it reconnects."""

    code = "database.away"
    retryable = True


class DatabaseReadOnlyError(DatabaseUnavailableError):
    """The database server is a standby or otherwise read-only. Nothing was changed."""

    code = "database.read_only"
    retryable = True


class DatabaseStaleError(DatabaseUnavailableError):
    """The server is a superseded primary. Nothing was changed; the store seeks the new one."""

    code = "database.stale"
    retryable = True


class DatabaseCredentialsError(DatabaseUnavailableError):
    """The database server rejected this node's credentials."""

    code = "database.credentials"


class DatabaseTlsError(DatabaseUnavailableError):
    """The server's certificate failed verification, or TLS negotiation failed."""

    code = "database.tls"


class DatabaseConnectionsError(DatabaseUnavailableError):
    """The database server has reached its connection limit."""

    code = "database.connections"
    retryable = True


class DatabaseOutcomeUnknownError(DatabaseUnavailableError):
    """The connection was lost during a commit. Never retried; check the data first."""

    code = "database.outcome_unknown"


class DatabaseSchemaError(DatabaseConflictError):
    """The database belongs to a newer release, another node, or another program."""

    code = "database.schema"


class DatabaseMisuseError(DatabaseError, LocalProtocolError):
    """The store was used in violation of its contract; a bug in NovaCron."""

    code = "database.misuse"


def database_busy_error(why: str, key: str) -> DatabaseLimitError:
    return DatabaseLimitError(
        "the database is busy",
        why=why,
        remedy="reduce the load and retry, or raise the limit",
        key=key,
    )


def database_closed_error() -> DatabaseUnavailableError:
    return DatabaseUnavailableError(
        "the database is closed",
        why="the node is stopping, or its database component is not running",
        remedy="try again when the node is ready",
    )


def bad_statement_error(why: str) -> DatabaseInvalidError:
    return DatabaseInvalidError(
        "the database rejected a statement",
        why=why,
        remedy="this is a bug in NovaCron; report it with this message",
    )


def too_many_rows_error(limit: int) -> DatabaseLimitError:
    return DatabaseLimitError(
        "a query returned too many rows", why=f"the limit is {limit}", remedy="narrow the query"
    )


def stray_transaction_error() -> DatabaseMisuseError:
    """Return the error for a statement that left a transaction open."""
    return DatabaseMisuseError("a statement left a transaction open", why="BEGIN was sent")


class StoreStatistics(Record):
    """Database usage counters since the store was opened."""

    engine: str
    reads: int
    writes: int
    errors: int
    waiting: int  # for a connection, right now
    connections: int


class Reader(Protocol):
    """A store's read interface. Timeouts default to ``query_timeout`` and include queueing."""

    async def fetch_all(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        limit: int = DEFAULT_MAX_ROWS,
        timeout_seconds: float | None = None,
    ) -> list[Row]:
        """Return all rows of a query; raise :class:`DatabaseLimitError` if more than *limit*."""

    async def fetch_one(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        timeout_seconds: float | None = None,
    ) -> Row | None:
        """Return the first row of a query, or None."""


class Store(Reader, Protocol):
    """A read-write database. The code that opens it must call :meth:`close`."""

    @property
    def engine(self) -> str:
        """The engine's name: ``sqlite`` or ``postgresql``."""

    async def execute(
        self,
        sql: str,
        parameters: Parameters | None = None,
        *,
        timeout_seconds: float | None = None,
    ) -> int:
        """Run one write statement in its own durable transaction; return the affected row count."""

    async def check(self, *, timeout_seconds: float | None = None) -> list[str]:
        """Run the engine's integrity check, and return the problems found."""

    def statistics(self) -> StoreStatistics:
        """Return the counts of reads, writes, errors, waiting calls and connections."""

    async def close(self) -> None:
        """Close all connections, interrupting statements after a grace period (idempotent)."""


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
