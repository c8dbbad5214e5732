"""Migrates a PostgreSQL database, for the boot and for the commands. All functions block.

One process migrates at a time, in one transaction: a kill leaves the old schema or the new.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from novacron.database.postgresql.schema import check_authority, read_authority, read_revision
from novacron.database.postgresql.session import Session
from novacron.database.schema import revisions, seal
from novacron.database.store import DatabaseLimitError

LOCK_KEY = int.from_bytes(b"NOVACRON", "big")
"""The advisory lock that the migrating process holds. An administrator who changes the schema by hand
may hold it meanwhile: 5642823696420851534."""

LOOK_SECONDS = 0.25
"""Between two attempts to get the lock. Waiting in the server would be quicker by half of that, and
could neither be cancelled nor reported."""


class SchemaChange:
    """Begins a transaction on *session* that holds the lock. The caller commits it.

    Args:
      progress: called now and then during the wait for the lock; may raise to give up.

    Raises:
      DatabaseLimitError: another process held the lock for ``database.postgresql.migrate_timeout``.
    """

    def __init__(self, session: Session, progress: Callable[[str], None]) -> None:
        from novacron.database.migrate import Migrator

        self.session = session
        with session.guarded():
            self._migrator = Migrator("postgresql+psycopg", session.raw)
        session.begin("ISOLATION LEVEL READ COMMITTED, READ WRITE")
        seconds = session.target.settings.migrate_timeout
        give_up = time.monotonic() + seconds
        while not session.one("SELECT pg_try_advisory_xact_lock(%s)", (LOCK_KEY,)):
            if time.monotonic() > give_up:
                raise DatabaseLimitError(
                    f"the schema of the database at {session.where} is locked",
                    why=f"a node or a command has been changing it for {seconds:g} s",
                    remedy="wait for it; if it is gone, end its session: SELECT pid FROM pg_locks "
                    "WHERE locktype = 'advisory'",
                    key="database.postgresql.migrate_timeout",
                )
            progress("waiting for another node or command that is migrating the database")
            time.sleep(LOOK_SECONDS)

    def upgrade(self, revision: str = "head") -> None:
        with self.session.guarded():
            self._migrator.upgrade(revision)

    def claim(self, authority: str) -> None:
        """Make the database that of *authority*'s cluster, unless it has an owner."""
        created = time.time()
        self.session.execute(
            "INSERT INTO cluster_identity (slot, authority, created, seal) VALUES (1, %s, %s, %s)"
            " ON CONFLICT DO NOTHING",
            (authority, created, seal(authority, created)),
        )


def migrate_database(
    session: Session, ours: tuple[str, ...], progress: Callable[[str], None], lock_timeout: float
) -> str | None:
    """Run the pending migrations and claim the database for ``ours[0]``; the revision it had before.

    Args:
      ours: this cluster's name, then the authorities it has now or had once.
      lock_timeout: seconds to wait for a table that a forgotten transaction holds.

    Raises:
      DatabaseError: it is not this cluster's, or a step failed; nothing was changed.
    """
    place = f"the database at {session.where}"
    change = SchemaChange(session, progress)
    session.limit_lock_waits(lock_timeout)
    # A process that freezes here must not hold the lock for ever.
    idle = "idle_in_transaction_session_timeout"
    session.execute(f"SET LOCAL {idle} = '{session.target.pinned[idle]}'")
    before = read_revision(session.row, place)
    check_authority(read_authority(session.row, place), ours, place)
    progress(f"migrating the database from version {before or 'none'} to {revisions()[-1]}")
    change.upgrade()
    change.claim(ours[0])
    session.commit()
    return before
