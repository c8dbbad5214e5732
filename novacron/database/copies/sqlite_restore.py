"""Puts another SQLite file in the place of a node's, keeping the one that was there.

A kill at any moment leaves the old database under its name or the new one, never a part of either,
and never neither: :func:`~novacron.database.sqlite.startup.open_database` completes what is between.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from novacron.data_directory import DataDirectory
from novacron.database.copies.loader import check_revision, load
from novacron.database.copies.operations import Restored
from novacron.database.copies.sqlite_tables import SqliteDestination
from novacron.database.copies.tables import DatabaseInUseError, Report, Snapshot
from novacron.database.schema import revisions
from novacron.database.sqlite import integrity
from novacron.database.sqlite.connection import open_reader, open_writer
from novacron.database.sqlite.errors import mapped_errors
from novacron.database.sqlite.files import (
    create_private,
    log_size,
    overwrite,
    rename_durably,
    replacement,
    stamped_name,
    suspect_marker,
    sync_file,
    temporary_database,
)
from novacron.database.sqlite.integrity import explained
from novacron.database.sqlite.startup import file_errors
from novacron.database.store import DatabaseCorruptError, DatabaseTransientError
from novacron.durable import fsync_directory, make_directory
from novacron.lock import DataDirectoryBusyError, DataDirectoryLock
from novacron.units import NodeId


@contextmanager
def stopped_node(data: DataDirectory, what: str) -> Iterator[None]:
    """Hold the node's own lock, so that none runs or starts meanwhile.

    Args:
      what: what cannot be done while it runs, for the message.

    Raises:
      DatabaseInUseError: a node runs on *data*.
    """
    try:
        lock = DataDirectoryLock(data, f"“novacron database {what}”")
    except DataDirectoryBusyError as error:
        raise DatabaseInUseError(
            f"cannot {what} the database while a node runs on it",
            why=f"{data.root} is in use: {error.why}",
            remedy="stop that node first (systemctl stop novacron)",
            key="system.data_dir",
        ) from error
    try:
        yield
    finally:
        lock.release()


def restore_file(
    snapshot: Snapshot,
    path: Path,
    data: DataDirectory,
    node_id: NodeId,
    busy_timeout: float,
    report: Report,
) -> Restored:
    """Replace the database at *path* by a new one with everything in *snapshot*, migrated to the
    newest revision and owned by *node_id*. Call within :func:`stopped_node`.

    Raises:
      DatabaseError: *snapshot* does not fit, or there is no space. What was at *path* is untouched.
    """
    check_revision(snapshot)
    # Where a link leads: renamed over, it would be gone, and the database on another disk.
    path = path.resolve()
    temporary = path.with_name(f".{path.name}.restoring")
    with file_errors(path):
        make_directory(path.parent)
        with temporary_database(temporary), mapped_errors(temporary):
            with closing(SqliteDestination(temporary, node_id, snapshot.revision)) as destination:
                tables = load(snapshot, destination, report)
                report("waiting for the disk", 1, 1)
                destination.finish()
            with closing(open_reader(temporary)) as raw:
                integrity.check_pages(raw, temporary, full=True)
            kept = _exchange(temporary, path, data, busy_timeout)
    return Restored(tables, kept, revisions()[-1])


def _exchange(ready: Path, path: Path, data: DataDirectory, busy_timeout: float) -> Path | None:
    """Put *ready*, complete and durable, in the place of *path*; where what was there lies now.

    Raises:
      DatabaseTransientError: another process reads or writes *path*.
      OSError: nothing was changed.
    """
    integrity.set_orphans_aside(path, data)
    if not path.exists():
        rename_durably(ready, path)
        kept = None
    elif _fold(path, busy_timeout):
        kept = _keep(path)
        overwrite(ready, path)
    else:
        # File and log only together are what was found. Between the two renames nothing lies at
        # *path*, and the next boot puts the replacement there.
        rename_durably(ready, replacement(path))
        kept = integrity.set_aside(path, data)
        rename_durably(replacement(path), path)
    # The marker was about the replaced file.
    suspect_marker(path).unlink(missing_ok=True)
    return kept


def _fold(path: Path, busy_timeout: float) -> bool:
    """Bring what is in the log of *path* into the file; False if the two are too damaged for it."""
    try:
        integrity.check_header(path)
        with explained(path), closing(open_writer(path)) as raw:
            raw.execute(f"PRAGMA busy_timeout={int(busy_timeout * 1000)}").close()
            busy, _pages, _moved = raw.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
    except DatabaseCorruptError:
        return False
    if busy:
        raise DatabaseTransientError(
            f"the database {path} is in use",
            why="another process reads or writes it",
            remedy=f"find it with “fuser {path}” and end it",
            key="database.path",
        )
    return log_size(path) == 0


def _keep(path: Path) -> Path:
    """A second name for the file at *path*, so that replacing it loses nothing."""
    kept = stamped_name(path.parent, f"{path.name}.replaced.")
    try:
        os.link(path, kept)
    except OSError:
        # A file system without links.
        create_private(kept)
        shutil.copyfile(path, kept)
        sync_file(kept)
    fsync_directory(path.parent)
    return kept
