"""Generates ``snapshot.sql`` by running every migration on an empty database.

Run ``python -m novacron.database.sqlite.snapshot`` after adding a migration. PostgreSQL has no
snapshot: its types differ, and only a cluster's first boot pays for the migrations.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
from pathlib import Path

from novacron.database.schema import SQLITE_SNAPSHOT
from novacron.database.sqlite.connection import open_reader
from novacron.database.sqlite.schema import upgrade

HEADER = """\
-- What all migrations produce in an empty SQLite database. Generated from them by
-- “python -m novacron.database.sqlite.snapshot”; do not edit.
"""


def sqlite_snapshot() -> str:
    """Return the SQL script of the fully migrated schema. Raises DatabaseError on failure."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "migrated.db"
        path.touch()
        upgrade(path)
        with contextlib.closing(open_reader(path)) as raw:
            # The caller decides where its transaction begins and ends.
            dump = [
                text for text in raw.iterdump() if text not in ("BEGIN TRANSACTION;", "COMMIT;")
            ]
            (stamp,) = raw.execute("PRAGMA user_version").fetchone()
    texts = [_normalize_whitespace(text) if text.startswith("CREATE ") else text for text in dump]
    return "\n".join([HEADER, *texts, f"PRAGMA user_version={stamp};", ""])


def _normalize_whitespace(definition: str) -> str:
    return "\n".join(line.replace("\t", "    ").rstrip() for line in definition.splitlines())


if __name__ == "__main__":
    temporary = SQLITE_SNAPSHOT.with_suffix(".tmp")
    temporary.write_text(sqlite_snapshot(), encoding="utf-8")
    os.replace(temporary, SQLITE_SNAPSHOT)
