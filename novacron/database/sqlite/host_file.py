"""Base class of the SQLite files that belong to this host alone, whatever ``database.engine`` says."""

from __future__ import annotations

import contextlib
import os
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar, TypeVar

import trio

from novacron.data_directory import DataDirectory
from novacron.database.sqlite.connection import open_writer, transaction
from novacron.database.sqlite.errors import is_damage, map_error
from novacron.database.sqlite.files import create_private, side_files
from novacron.database.store import DatabaseSchemaError, DatabaseUnavailableError, closed_on_error
from novacron.durable import fsync_directory

T = TypeVar("T")


class HostFile:
    """The file *path*. Calls take turns in a worker thread; one that is cancelled ends first, so that
    its caller knows the outcome."""

    SCHEMA: ClassVar[str]
    """Statements that make the tables and set ``user_version`` to :attr:`VERSION`, in one transaction."""
    VERSION: ClassVar[int]
    HOLDS: ClassVar[str]
    """Its content, in an operator's words."""
    LOST: ClassVar[str]
    """The consequence of losing both the file and its copy."""

    def __init__(self, path: Path, data: DataDirectory) -> None:
        self.path = path
        self._data = data
        self._raw: sqlite3.Connection | None = None
        self._turn = trio.Lock()

    async def open(self) -> list[str]:
        """Make or open the file; sentences that the operator must see.

        Raises:
          DatabaseError: it cannot be used, or a newer release wrote it.
        """
        return await trio.to_thread.run_sync(self._open)

    async def close(self) -> None:
        """Harmless when repeated."""
        with trio.CancelScope(shield=True):
            async with self._turn:
                raw, self._raw = self._raw, None
                if raw is not None:
                    await trio.to_thread.run_sync(raw.close)

    async def _call(self, work: Callable[[sqlite3.Connection], T]) -> T:
        async with self._turn:
            raw = self._raw
            if raw is None:
                raise DatabaseUnavailableError(
                    f"cannot use {self.path}",
                    why="the node has not opened it, or is stopping",
                    remedy="try again when the node is ready",
                )
            try:
                return await trio.to_thread.run_sync(work, raw)
            except (sqlite3.Error, UnicodeError) as error:
                raise map_error(error, self.path) from error

    async def _change(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run *work* in a transaction that is on the disk when this returns."""

        def change(raw: sqlite3.Connection) -> T:
            with transaction(raw):
                return work(raw)

        return await self._call(change)

    async def erase_history(self) -> None:
        """Leave no trace of replaced content in free pages, the log or the backup copy."""

        def erase(raw: sqlite3.Connection) -> None:
            raw.executescript("VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")
            self._copy(raw)

        await self._call(erase)

    # --- In a worker thread ----------------------------------------------------------------------

    def _restored(self, raw: sqlite3.Connection) -> None:
        """An older copy took the place of a damaged file."""

    def _open(self) -> list[str]:
        notices: list[str] = []
        try:
            self.path.parent.mkdir(mode=0o700, exist_ok=True)
            if not self.path.exists():
                create_private(self.path)
                fsync_directory(self.path.parent)
            self._raw = self._prepared()
        except (sqlite3.Error, OSError, UnicodeError) as error:
            if not is_damage(error):
                raise map_error(error, self.path) from error
            notices.append(self._replace_damaged())
            self._raw = self._prepared()
            self._restored(self._raw)
        self._copy(self._raw)
        return notices

    def _prepared(self) -> sqlite3.Connection:
        with closed_on_error(open_writer(self.path)) as raw:
            (version,) = raw.execute("PRAGMA user_version").fetchone()
            if version > self.VERSION:
                raise DatabaseSchemaError(
                    f"cannot use {self.path}",
                    why=f"a newer release wrote it (version {version}, this one knows {self.VERSION})",
                    remedy="start the newer release",
                )
            if version == 0:
                raw.executescript(self.SCHEMA)
            finding = raw.execute("PRAGMA quick_check(1)").fetchone()[0]
            if finding != "ok":
                error = sqlite3.DatabaseError(finding)
                error.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
                raise error
        return raw

    @property
    def _backup(self) -> Path:
        return self.path.with_suffix(".backup")

    def _copy(self, raw: sqlite3.Connection) -> None:
        """A copy from each start, for the day the file is damaged. Not having one stops nobody."""
        temporary = self._backup.with_suffix(".new")
        with contextlib.suppress(sqlite3.Error, OSError):
            temporary.unlink(missing_ok=True)
            create_private(temporary)
            with contextlib.closing(sqlite3.connect(temporary)) as copy:
                raw.backup(copy)
            os.replace(temporary, self._backup)

    def _replace_damaged(self) -> str:
        kept = self._data.quarantine(self.path)
        for part in side_files(self.path):
            with contextlib.suppress(FileNotFoundError):
                self._data.quarantine(part)
        text = f"{self.HOLDS}, {self.path}, was damaged and lies in {kept}"
        if self._backup.exists():
            os.link(self._backup, self.path)
            self._backup.unlink()
            return f"{text}; the copy from the node's last start took its place"
        create_private(self.path)
        return f"{text}; there was no copy, so {self.LOST}"
