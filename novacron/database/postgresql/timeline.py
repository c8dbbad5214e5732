"""Timelines, which distinguish the current primary from a superseded one.

A promotion starts a new, higher timeline of the same system identifier. A superseded primary that
comes back unfenced still accepts writes, which are lost when it becomes a standby.

The node remembers the newest timeline that it has used and rejects older ones. This is only in
memory, so a node restart accepts a server that was deliberately restored from an older copy. A
newly started node compares all configured servers; see
:func:`~novacron.database.postgresql.dial.dial`.

Timelines: https://www.postgresql.org/docs/15/continuous-archiving.html#BACKUP-TIMELINES.
"""

from __future__ import annotations

from novacron.database.store import DatabaseStaleError, Row
from novacron.record import Record

# The first eight digits of a WAL file's name are its timeline; the control file shows a promotion
# only some seconds later. These functions need no privileges.
TIMELINE = (
    "SELECT (pg_control_system()).system_identifier, CASE WHEN NOT pg_is_in_recovery() THEN"
    " ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::bigint END,"
    " extract(epoch FROM pg_postmaster_start_time())::float8"
)


class Timeline(Record):
    """A primary's place in the history of promotions."""

    system: int
    number: int
    started: float
    """The server's start time in seconds since the epoch, which identifies it under any alias."""

    def is_older(self, other: Timeline | None) -> bool:
        """Return whether this timeline precedes *other* in the same system."""
        return other is not None and self.system == other.system and self.number < other.number

    def is_rival(self, other: Timeline) -> bool:
        """Return whether *other* is a different server on the same timeline."""
        return (self.system, self.number) == (other.system, other.number) and (
            self.started != other.started
        )


def read_timeline(row: Row) -> Timeline | None:
    """Parse a :data:`TIMELINE` row; return None for a standby or a failed query."""
    if len(row) != 3 or row[1] is None:
        return None
    return Timeline(*row)


class TimelineGuard:
    """Remembers the newest timeline that this node has used, and refuses older ones."""

    def __init__(self) -> None:
        self.newest: Timeline | None = None

    def check(self, found: Timeline | None, where: str) -> None:
        """Record the timeline of the server *where*; raise DatabaseStaleError if it is superseded."""
        if found is None:
            return
        if found.is_older(self.newest):
            assert self.newest is not None
            raise stale_primary_error(where, found, self.newest)
        self.newest = found


def stale_primary_error(where: str, found: Timeline, newest: Timeline) -> DatabaseStaleError:
    return DatabaseStaleError(
        f"PostgreSQL at {where} is a superseded primary that still accepts writes",
        why=f"the server is on timeline {found.number}, but another was promoted to timeline {newest.number}; writes to the old primary would be lost",
        remedy="stop the old primary and make it a standby of the new one (pg_rewind); see the runbook database-away. To use the old primary instead, stop the new one and restart this node",
        key="database.postgresql.hosts",
    )


def split_brain_error(where: str, found: Timeline) -> DatabaseStaleError:
    """Return the error for a second writable server on the same timeline."""
    return DatabaseStaleError(
        f"PostgreSQL at {where} is writable in addition to the primary in use",
        why=f"both are on timeline {found.number}, so neither is known to be newer",
        remedy="stop the server that should not be the primary and make it a standby of the other (pg_rewind); see the runbook database-away",
        key="database.postgresql.hosts",
    )
