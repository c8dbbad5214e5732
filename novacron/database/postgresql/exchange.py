"""The parts of one round trip to PostgreSQL: session mode, statements and response."""

from __future__ import annotations

from psycopg import pq

from novacron.database.postgresql.parameters import BoundStatement
from novacron.database.store import Row
from novacron.record import Record

Key = tuple[bytes, tuple[int, ...]]
"""Identifies a prepared statement: its text and the types of its parameters."""


class ConnectionLostError(Exception):
    """The connection was lost during an exchange."""

    def __init__(self, why: str, *, sent: bool = True) -> None:
        super().__init__(why)
        self.why = why
        self.sent = sent
        """Whether any of the statements may have reached the server."""


class DeadlineExceededError(Exception):
    """The deadline passed, and the statement was cancelled without effect."""


class SessionMode(Record):
    """Settings of a session, sent with the first statement that needs them."""

    writing: bool
    statement_timeout_ms: int

    def statements_from(self, current: SessionMode | None) -> list[bytes]:
        """Return the SET statements that switch a session from *current* to this mode."""
        found = []
        if current is None or current.writing != self.writing:
            found.append(_WRITING if self.writing else _READING)
        if current is None or current.statement_timeout_ms != self.statement_timeout_ms:
            found.append(b"SET statement_timeout = %d" % self.statement_timeout_ms)
        return found


_READING = b"SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY"

_WRITING = b"SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ WRITE"


class PipelineStep:
    __slots__ = ("bound", "first", "optional", "rows")

    def __init__(
        self, bound: BoundStatement, rows: int = 0, *, first: bool = False, optional: bool = False
    ) -> None:
        self.bound = bound
        self.rows = rows
        """The maximum number of rows to keep; more are detected as an overflow."""
        self.first = first
        """Whether extra rows are dropped rather than treated as an overflow."""
        self.optional = optional
        """Whether the statement may fail, which then yields an empty row."""


class Response:
    """The outcome of the statements of one exchange."""

    __slots__ = ("changed", "error", "overflow", "refused", "rows", "stale", "unreplicated")

    def __init__(self) -> None:
        self.rows: list[Row] = []
        self.overflow = False
        self.changed = 0
        self.refused: dict[int, pq.abc.PGresult] = {}
        """The failures of optional steps, by the index of their empty row."""
        self.error: pq.abc.PGresult | None = None
        self.stale = False
        """Whether the failure was caused by an outdated prepared statement."""
        self.unreplicated = False
        """Whether the commit was not confirmed by the synchronous standby."""


class PendingResult:
    __slots__ = ("first", "kept", "key", "name", "optional", "rows", "setting", "started")

    def __init__(
        self, rows: int, first: bool = False, key: Key | None = None, name: bytes = b""
    ) -> None:
        self.first = first
        self.kept = 0
        self.rows = rows  # -1: a synchronisation point
        self.key = key
        """Set if this result is for preparing a statement."""
        self.name = name
        self.setting = False
        """Whether this sets the session's mode; a failure then only resets the known mode."""
        self.optional = False
        self.started = False
