"""The file that holds this node's replica of the collections. All methods block.

In SQLite, changing a record writes one row. A corrupt file is replaced and fetched again.
"""

from __future__ import annotations

import contextlib
import logging
import sqlite3
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from novacron.durable import make_directory
from novacron.system import presence

logger = logging.getLogger("novacron.state")

REPLICA_FILE: Final = "collections.db"  # in the directory of the cluster state


class ReplicaFile:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._connection: sqlite3.Connection | None = None

    def load_records(self) -> dict[str, bytes]:
        if not presence.exists(self._path):
            return {}
        try:
            return dict(
                self._open_database().execute("SELECT key, CAST(value AS BLOB) FROM record")
            )
        except (sqlite3.Error, OSError) as exc:
            logger.warning("cannot read the cluster state replica in %s: %s", self._path, exc)
            return {}
        finally:
            self.close()  # The start may yet fail, and then nothing else would.

    def save(self, changes: Mapping[str, bytes | None]) -> None:
        """Store all *changes* or none; None deletes. Raises OSError."""
        try:
            with self._open_database() as connection:
                for key, value in changes.items():
                    if value is None:
                        connection.execute("DELETE FROM record WHERE key = ?", (key,))
                    else:
                        connection.execute("REPLACE INTO record VALUES (?, ?)", (key, value))
        except sqlite3.Error as exc:
            self.close()
            raise OSError(str(exc)) from exc

    def replace(self, records: Mapping[str, bytes]) -> None:
        """Replace the whole replica with *records*. Raises OSError."""
        try:
            stored = dict(self._open_database().execute("SELECT key, value FROM record"))
        except sqlite3.Error as exc:
            self.close()
            if exc.sqlite_errorcode & 0xFF not in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                raise OSError(str(exc)) from exc
            for suffix in ("", "-wal", "-shm"):
                Path(f"{self._path}{suffix}").unlink(missing_ok=True)
            stored = {}
        keys = stored.keys() | records.keys()
        self.save({key: records.get(key) for key in keys if stored.get(key) != records.get(key)})

    def erase_history(self) -> None:
        """Erase former values from free pages and the WAL. Raises OSError."""
        try:
            self._open_database().executescript("VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")
        except sqlite3.Error as exc:
            self.close()
            raise OSError(str(exc)) from exc

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(sqlite3.Error):
                connection.close()

    def _open_database(self) -> sqlite3.Connection:
        if self._connection is None:
            make_directory(self._path.parent)
            if not presence.exists(self._path):
                self._path.touch(0o600)
            self._connection = sqlite3.connect(self._path, check_same_thread=False)
            self._connection.execute("PRAGMA journal_mode = WAL")
            self._connection.execute(
                "CREATE TABLE IF NOT EXISTS record (key TEXT PRIMARY KEY, value BLOB NOT NULL)"
            )
        return self._connection
