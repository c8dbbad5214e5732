"""Copies of the database: made before a migration, restored after damage or a failed boot.

All functions block; call them in a worker thread.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sqlite3
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

from novacron.database.sqlite.connection import open_reader
from novacron.database.sqlite.errors import mapped_errors
from novacron.database.sqlite.files import (
    overwrite,
    rename_durably,
    replacement,
    sync_file,
    temporary_database,
)
from novacron.database.sqlite.integrity import check_pages
from novacron.database.sqlite.schema import read_state
from novacron.errors import DatabaseError

COPY_PAGES = 1024
"""Pages copied between two reports of progress: 4 MiB, some milliseconds."""


def backup_directory(database: Path) -> Path:
    return database.parent / "backups"


def make_backup(
    raw: sqlite3.Connection,
    database: Path,
    revision: str,
    *,
    progress: Callable[[str], None] | None = None,
) -> Path:
    """Copy *database*, open as *raw*, consistently and durably; the copy's path.

    The name is ``<database>-<UTC time>-v<revision>.db``, so that names sort by age.

    Raises:
      DatabaseError: no space, or the source cannot be read. No partial copy is left.
    """
    directory = backup_directory(database)
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    target = directory / f"{database.stem}-{stamp}-v{revision}.db"

    def report(_status: int, remaining: int, total: int) -> None:
        if progress is not None:
            progress(f"backing up the database, {total - remaining} of {total} pages")

    directory.mkdir(mode=0o700, exist_ok=True)
    with temporary_database(directory / f".{target.name}.tmp") as temporary:
        with mapped_errors(target), closing(sqlite3.connect(temporary)) as copy:
            raw.backup(copy, pages=COPY_PAGES, progress=report)
            # A backup stands alone: one file, no log beside it.
            copy.execute("PRAGMA journal_mode=DELETE").close()
        sync_file(temporary)
        rename_durably(temporary, target)
    return target


def list_backups(database: Path) -> list[Path]:
    """Newest first."""
    directory = backup_directory(database)
    prefix = f"{database.stem}-"
    with contextlib.suppress(FileNotFoundError):
        names = [
            name
            for name in os.listdir(directory)
            if name.startswith(prefix) and name.endswith(".db")
        ]
        return [directory / name for name in sorted(names, reverse=True)]
    return []


def prune_backups(database: Path, keep: int) -> None:
    """Remove all but the *keep* newest."""
    for old in list_backups(database)[keep:]:
        old.unlink(missing_ok=True)


def newest_good_backup(database: Path, node_id: str) -> Path | None:
    """The newest copy that is intact, of this node and not newer than the code; or None."""
    for candidate in list_backups(database):
        try:
            with closing(open_reader(candidate)) as raw:
                check_pages(raw, candidate, full=False)
                state = read_state(raw, candidate)
        except (sqlite3.Error, DatabaseError, OSError, UnicodeDecodeError):
            continue
        if state.revision is not None and state.node_id in (None, node_id):
            return candidate
    return None


def prepare_copy(backup: Path, database: Path) -> Path:
    """Copy *backup* to :func:`replacement`, which exists only when it is complete."""
    with temporary_database(database.with_name(f".{database.name}.copying")) as temporary:
        shutil.copyfile(backup, temporary)
        sync_file(temporary)
        rename_durably(temporary, replacement(database))
    return replacement(database)


def undo_migration(arguments: Mapping[str, Any]) -> None:
    """The undo handler ``restore_backup``: bring back the database as it was before a migration.

    Does nothing if the migration never committed (the database still has the old revision), if it
    was undone already, if the backup is gone, or if another file has taken the place of the one that
    was migrated (an operator restored a backup). Called by the engine when a boot fails after the
    migration, perhaps in a later process.
    """
    backup, database = Path(arguments["backup"]), Path(arguments["database"])
    if not backup.is_file():
        return
    # A copy has the same time of creation; a file that replaced the database has its own.
    created = "SELECT created FROM node_identity"
    born = _peek(backup, created)
    if born and _peek(database, created) not in ([], born):
        return
    if _peek(database, "SELECT version_num FROM alembic_version") != [(arguments["revision"],)]:
        overwrite(prepare_copy(backup, database), database)


def _peek(database: Path, sql: str) -> list[Any]:
    """The rows of *sql*; none if *database* cannot be read."""
    try:
        with closing(open_reader(database)) as raw:
            return raw.execute(sql).fetchall()
    except (sqlite3.Error, UnicodeDecodeError):
        return []
