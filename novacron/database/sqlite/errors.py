"""Maps ``sqlite3`` exceptions to NovaCron's database errors."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from novacron.database.store import (
    DatabaseConflictError,
    DatabaseCorruptError,
    DatabaseFullError,
    DatabaseInvalidError,
    DatabaseLimitError,
    DatabaseTransientError,
    DatabaseUnavailableError,
    bad_statement_error,
)
from novacron.errors import DatabaseError
from novacron.units import KIB

_CONFLICTS = frozenset(
    (
        sqlite3.SQLITE_CONSTRAINT_UNIQUE,
        sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY,
        sqlite3.SQLITE_CONSTRAINT_ROWID,
        sqlite3.SQLITE_CONSTRAINT_FOREIGNKEY,
    )
)
MIN_FREE_BYTES = 64 * KIB
"""With less free space, a failed write counts as a full disk: twice a WAL index allocation."""

CORRUPTION_CODES = frozenset((sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_FORMAT))
"""Primary result codes that mean corruption, whatever the statement."""


def primary_code(error: sqlite3.Error) -> int:
    """Return the primary result code of *error* (https://sqlite.org/rescode.html)."""
    code: int = getattr(error, "sqlite_errorcode", None) or sqlite3.SQLITE_ERROR
    return code & 0xFF


def is_lock_error(error: sqlite3.Error) -> bool:
    """Return whether the SQLite error means that the database is busy or locked."""
    return primary_code(error) in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)


def is_corruption(error: Exception) -> bool:
    """Return whether *error* means a corrupt file, as invalid UTF-8 (no result code) also does."""
    if isinstance(error, sqlite3.Error) and hasattr(error, "sqlite_errorcode"):
        return primary_code(error) in CORRUPTION_CODES
    return isinstance(error, UnicodeDecodeError) or (
        isinstance(error, sqlite3.OperationalError) and str(error).startswith("Could not decode")
    )


def map_error(error: Exception, path: Path, *, read_only: bool = False) -> DatabaseError:
    """Convert a statement's exception to a DatabaseError, without parameter values (secrets)."""
    if isinstance(error, sqlite3.Error) and hasattr(error, "sqlite_errorcode"):
        return _error_for_sqlite_code(error, path, read_only)
    if is_corruption(error):
        return corrupt_error(path, "the file contains invalid UTF-8 text")
    if isinstance(error, MemoryError):
        return DatabaseLimitError(
            "a value or a result is too large for the database",
            why="SQLite ran out of memory (SQLITE_NOMEM)",
            remedy="send or request less data at once, or give the node more memory",
        )
    # Raised by the driver itself: a parameter is missing, or has a bad type or size.
    return bad_statement_error(str(error))


@contextmanager
def mapped_errors(path: Path) -> Iterator[None]:
    """Convert SQLite errors raised in the block with :func:`map_error`."""
    try:
        yield
    except sqlite3.Error as error:
        raise map_error(error, path) from error


def is_out_of_space(directory: Path) -> bool:
    """Return whether the file system is full, which SQLite may report as an I/O error."""
    try:
        place = os.statvfs(directory)
    except OSError:
        return False
    return place.f_bavail * place.f_frsize < MIN_FREE_BYTES


def _error_for_sqlite_code(error: sqlite3.Error, path: Path, read_only: bool) -> DatabaseError:
    code = primary_code(error)
    why = f"SQLite reported “{error}” ({error.sqlite_errorname})"
    if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_PROTOCOL):
        return DatabaseTransientError(
            f"the database {path} is locked",
            why="another process held the lock longer than database.busy_timeout",
            remedy=f"find that process with “fuser {path}” and stop it, or raise the timeout",
            key="database.busy_timeout",
        )
    # The index fails to grow on an exhausted quota too, which the free space does not show.
    no_index = error.sqlite_errorcode == sqlite3.SQLITE_IOERR_SHMSIZE
    if (
        code == sqlite3.SQLITE_FULL
        or no_index
        or (code == sqlite3.SQLITE_IOERR and is_out_of_space(path.parent))
    ):
        return DatabaseFullError(
            f"the database {path} cannot grow",
            why="no space left on the file system, or quota exceeded; the change was rolled back",
            remedy=f"free up space under {path.parent}, or move the file and set database.path",
            key="database.path",
        )
    if code in CORRUPTION_CODES:
        return corrupt_error(path, why)
    if code == sqlite3.SQLITE_READONLY:
        if read_only:
            return DatabaseInvalidError(
                "a write statement was run on a read-only connection",
                why=why,
                remedy="this is a bug in NovaCron; report it with this message",
            )
        return DatabaseUnavailableError(
            f"the database {path} cannot be written",
            why=f"the file or its file system is read-only; {why}",
            remedy=f"mount the file system writable, or give this user write access to {path} "
            "and its directory",
            key="database.path",
        )
    if code in (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM, sqlite3.SQLITE_AUTH):
        return DatabaseUnavailableError(
            f"the database {path} cannot be opened",
            why=why,
            remedy="give this user read and write access to the file and its directory",
            key="database.path",
        )
    if code == sqlite3.SQLITE_IOERR:
        return DatabaseUnavailableError(
            f"reading or writing the database {path} failed",
            why=why,
            remedy="check the kernel log for disk errors",
            key="database.path",
        )
    if code == sqlite3.SQLITE_CONSTRAINT:
        kind = (
            DatabaseConflictError if error.sqlite_errorcode in _CONFLICTS else DatabaseInvalidError
        )
        return kind("the database rejected a write", why=str(error))
    if code in (sqlite3.SQLITE_TOOBIG, sqlite3.SQLITE_NOMEM):
        return DatabaseLimitError(
            "a value or a result is too large for the database",
            why=why,
            remedy="send less data at once",
        )
    if code == sqlite3.SQLITE_SCHEMA:
        return DatabaseTransientError("the schema changed while a statement ran", why=why)
    return bad_statement_error(why)


def corrupt_error(path: Path, why: str) -> DatabaseCorruptError:
    """Return the error for a corrupt SQLite file."""
    return DatabaseCorruptError(
        f"the database {path} is corrupt",
        why=why,
        remedy="restart the node, which quarantines the file and restores a backup",
        key="database.path",
    )
