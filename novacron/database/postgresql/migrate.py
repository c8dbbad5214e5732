"""Migrates a PostgreSQL database, at boot or from a command. All functions block.

One process migrates at a time, in one transaction: a kill leaves the old schema or the new.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from novacron.database.postgresql.schema import check_authority, read_authority, read_revision
from novacron.database.postgresql.session import PgSession
from novacron.database.schema import owner_checksum, revisions
from novacron.database.store import DatabaseLimitError
from novacron.pacing import clock

LOCK_KEY = int.from_bytes(b"NOVACRON", "big")
"""The migration's advisory lock, 5642823696420851534. Take it to change the schema by hand."""

LOCK_POLL_SECONDS = 0.25
"""The lock is polled because a wait in the server could be neither cancelled nor reported."""


class SchemaChange:
    """A transaction on *session* that holds the migration lock. The caller commits it.

    *progress* is called while waiting for the lock, and may raise to abort. Raises
    DatabaseLimitError after ``database.postgresql.migrate_timeout``.
    """

    def __init__(self, session: PgSession, progress: Callable[[str], None]) -> None:
        from novacron.database.migrate import Migrator

        self.session = session
        with session.guarded():
            self._migrator = Migrator("postgresql+psycopg", session.raw)
        session.begin("ISOLATION LEVEL READ COMMITTED, READ WRITE")
        seconds = session.target.settings.migrate_timeout
        deadline = clock.monotonic() + seconds
        while not session.fetch_value("SELECT pg_try_advisory_xact_lock(%s)", (LOCK_KEY,)):
            if clock.monotonic() > deadline:
                raise DatabaseLimitError(
                    f"the schema of the database at {session.where} is locked",
                    why=f"another node or command has held the migration lock for {seconds:g} s",
                    remedy="wait for the migration to finish; if its process has died, end its session: SELECT pid FROM pg_locks WHERE locktype = 'advisory'",
                    key="database.postgresql.migrate_timeout",
                )
            progress("waiting for another node or command that is migrating the database")
            time.sleep(LOCK_POLL_SECONDS)

    def upgrade(self, revision: str = "head") -> None:
        """Run the schema migrations up to *revision*, without committing."""
        with self.session.guarded():
            self._migrator.upgrade(revision)

    def claim(self, authority: str) -> None:
        """Record *authority*'s cluster as the database's owner, unless it already has one."""
        created = clock.wall()
        self.session.execute(
            "INSERT INTO cluster_identity (slot, authority, created, seal) VALUES (1, %s, %s, %s)"
            " ON CONFLICT DO NOTHING",
            (authority, created, owner_checksum(authority, created)),
        )


def migrate_database(
    session: PgSession,
    cluster_hashes: tuple[str, ...],
    progress: Callable[[str], None],
    lock_timeout_seconds: float,
) -> str | None:
    """Run pending migrations, claim the database, and return its previous revision.

    *cluster_hashes* is the cluster's id followed by its current and former CAs. Raises
    DatabaseError, changing nothing, for another cluster's database or a failed step.
    """
    place = f"the database at {session.where}"
    change = SchemaChange(session, progress)
    session.limit_lock_waits(lock_timeout_seconds)
    # A process that freezes here must not hold the lock forever.
    idle = "idle_in_transaction_session_timeout"
    session.execute(f"SET LOCAL {idle} = '{session.target.pinned[idle]}'")
    before = read_revision(session.fetch_row, place)
    check_authority(read_authority(session.fetch_row, place), cluster_hashes, place)
    progress(f"migrating the database from version {before or 'none'} to {revisions()[-1]}")
    change.upgrade()
    change.claim(cluster_hashes[0])
    session.commit()
    return before
