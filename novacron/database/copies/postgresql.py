"""Administration of a cluster's PostgreSQL database."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from novacron import __version__
from novacron.database.copies.loader import check_revision, load
from novacron.database.copies.operations import (
    DatabaseAdmin,
    ExistingContent,
    MigrationResult,
    RestoreResult,
    Verification,
)
from novacron.database.copies.postgresql_checks import verify_postgresql
from novacron.database.copies.postgresql_tables import (
    SNAPSHOT_MODE,
    PostgresqlDestination,
    PostgresqlSnapshot,
    postgresql_tables,
    require_schema_revision,
)
from novacron.database.copies.tables import (
    DatabaseInUseError,
    DatabaseSnapshot,
    Owner,
    Report,
    quoted,
)
from novacron.database.copies.writer import unused_name, write_backup
from novacron.database.postgresql.migrate import SchemaChange, migrate_database
from novacron.database.postgresql.schema import (
    list_table_names,
    read_authority,
    read_revision,
    refuse_foreign,
)
from novacron.database.postgresql.session import PgSession, open_session
from novacron.database.postgresql.target import PgTarget
from novacron.database.schema import revisions
from novacron.database.store import DatabaseLimitError, closed_on_error
from novacron.errors import DatabaseError, NovaCronError
from novacron.pacing import clock
from novacron.parsing.text import format_count

_MAX_LISTED_NODES = 5


class PostgresqlAdmin(DatabaseAdmin):
    engine = "postgresql"
    key = "database.postgresql.name"

    def _name_and_backup_directory(self) -> tuple[str, Path]:
        """Return the database's display name and the default backup directory."""
        settings = self._settings
        self._target = PgTarget(settings.postgresql, query_timeout=settings.query_timeout)
        place = f"PostgreSQL database {settings.postgresql.name} at {self._target.addresses}"
        return place, self._data.database / "backups"

    @property
    def owner(self) -> Owner:
        """The cluster that a restored database belongs to."""
        return Owner("cluster", self._authorities()[0])

    def status(self) -> dict[str, Any]:
        """Return the database's schema state, size, server details and running nodes."""
        more: dict[str, Any] = {"size": None}
        try:
            with self._open_session(writable=False) as session:
                more = {
                    "nodes": None,
                    "size": _database_size_bytes(session),
                    "server": _query_server_info(session),
                }
                session.begin(SNAPSHOT_MODE)
                if read_revision(session.fetch_row, self.place) is None:
                    return self._status(None, **more)
                snapshot = PostgresqlSnapshot(session, self.place)
                more["nodes"] = len(_query_running_nodes(session))
                return self._status(snapshot, **more)
        except NovaCronError as error:
            # Report a status even if a secret cannot be read.
            return self._status(error, **more)

    def verify(self, *, full: bool) -> Verification:
        with self._open_session(writable=False) as session:
            return verify_postgresql(session, self.place, self.owns, full=full)

    def schema_revision(self) -> str | None:
        with self._open_session(writable=False) as session:
            return read_revision(session.fetch_row, self.place)

    def migrate_schema(self, report: Report) -> MigrationResult:
        seconds = self._settings.postgresql.migrate_timeout
        with self._open_session(writable=True) as session:
            before = migrate_database(session, self._authorities(), report, seconds)
        return MigrationResult(before, revisions()[-1], None)

    def open_read_snapshot(self) -> DatabaseSnapshot:
        with closed_on_error(self._open_session(writable=False)) as session:
            session.begin(SNAPSHOT_MODE)
            return PostgresqlSnapshot(session, self.place)

    @contextmanager
    def exclusive_access(self, what: str, *, force: bool) -> Iterator[None]:
        """Open a writable session; unless *force*, refuse while nodes use the database."""
        with self._open_session(writable=True) as session:
            self._session, self._force = session, force
            if not force:
                _check_no_nodes_running(session, what)
            yield

    def describe_existing_data(self) -> ExistingContent | None:
        session = self._session
        if not list_table_names(session.fetch_row):
            return None
        revision, owner, rows, fault = None, None, 0, ""
        try:
            revision = require_schema_revision(session, self.place)
            rows = sum(table.rows for table in postgresql_tables(session))
            owner = read_authority(session.fetch_row, self.place)
        except DatabaseError as error:
            fault = error.why or error.what
        return ExistingContent(revision, owner, rows, _database_size_bytes(session), fault)

    def restore(self, snapshot: DatabaseSnapshot, report: Report, *, keep: bool) -> RestoreResult:
        """Restore *snapshot* in one transaction; errors change nothing, bar an unknown commit."""
        check_revision(snapshot)
        session, authority = self._session, self.owner.id
        seconds = self._settings.postgresql.migrate_timeout
        report("waiting for locks")
        change = SchemaChange(session, report)
        session.limit_lock_waits(seconds)
        refuse_foreign(session.fetch_row, self.place)
        backup = None
        if names := list_table_names(session.fetch_row):
            _lock_tables(session, names, seconds)
            if not self._force:
                # Check again, now that no node can register.
                _check_no_nodes_running(session, "restore")
            if keep:
                backup = self._back_up_before_restore(unused_name(self.backups, "replaced"), report)
        destination = PostgresqlDestination(change, self.place, snapshot.revision)
        tables = load(snapshot, destination, report)
        destination.finish(authority)
        report("committing", 1, 1)
        session.commit()
        # Without statistics the server plans as for empty tables. The restore is done either way.
        with contextlib.suppress(DatabaseError):
            session.execute("ANALYZE")
        return RestoreResult(tables, backup, revisions()[-1])

    def _back_up_before_restore(self, path: Path, report: Report) -> Path | None:
        try:
            snapshot = PostgresqlSnapshot(self._session, self.place)
            if not any(table.rows for table in snapshot.tables):
                return None
            return write_backup(snapshot, path, __version__, report).path
        except DatabaseError as error:
            raise type(error)(
                f"cannot save the old content of {self.place}",
                why=str(error),
                remedy="nothing was changed; add --discard to replace the content without saving it",
            ) from error

    def _open_session(self, *, writable: bool) -> PgSession:
        return open_session(self._target, self._settings.query_timeout, writable=writable)


def _database_size_bytes(session: PgSession) -> int:
    return int(session.fetch_value("SELECT pg_database_size(current_database())"))


def _query_server_info(session: PgSession) -> dict[str, Any]:
    connections = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()"
    tls = "SELECT version || ', ' || cipher FROM pg_stat_ssl WHERE pid = pg_backend_pid() AND ssl"
    return {
        "address": session.where,
        "version": session.fetch_value("SHOW server_version"),
        "role": "standby" if session.fetch_value("SHOW in_hot_standby") == "on" else "primary",
        "read_only": session.fetch_value("SHOW default_transaction_read_only") == "on",
        "connections": session.fetch_value(connections),
        "max_connections": int(session.fetch_value("SHOW max_connections")),
        "checksums": session.fetch_value("SHOW data_checksums") == "on",
        "tls": session.fetch_value(tls),
    }


def _query_running_nodes(session: PgSession) -> list[tuple[str]]:
    if "node_registration" not in list_table_names(session.fetch_row):
        return []
    return session.fetch("SELECT node_id FROM node_registration WHERE stopped IS NULL ORDER BY 1")


def _check_no_nodes_running(session: PgSession, what: str) -> None:
    """Raise DatabaseInUseError while nodes are registered as running."""
    running = _query_running_nodes(session)
    if not running:
        return
    # No join: a corrupt database may have only one of the two tables.
    beats: dict[str, float] = {}
    if "node_heartbeat" in list_table_names(session.fetch_row):
        beats = dict(session.fetch("SELECT node_id, beat FROM node_heartbeat"))
    now = clock.wall()
    names = [
        f"{node} (last heartbeat {max(0.0, now - beats[node]):.0f} s ago)"
        if node in beats
        else f"{node} (no heartbeat)"
        for (node,) in running[:_MAX_LISTED_NODES]
    ]
    more = len(running) - len(names)
    raise DatabaseInUseError(
        f"cannot {what} the database while nodes are using it",
        why=f"it has {format_count(len(running), 'node')} registered as running: "
        + ", ".join(names)
        + (f" and {more} more" if more else ""),
        remedy="stop the nodes first; add --force if they have crashed, or should continue on the restored data",
    )


def _lock_tables(session: PgSession, names: list[str], seconds: float) -> None:
    try:
        session.execute(f"LOCK TABLE {', '.join(map(quoted, names))} IN ACCESS EXCLUSIVE MODE")
    except DatabaseLimitError as error:
        raise DatabaseLimitError(
            f"the tables of the database at {session.where} are in use",
            why=f"another transaction has held locks on them for {seconds:g} s",
            remedy="stop the nodes, or end that transaction: SELECT pid, query FROM pg_stat_activity WHERE state LIKE 'idle in transaction%'",
        ) from error
