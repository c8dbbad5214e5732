"""The schema that this release wants, known without importing Alembic.

The newest revision is the highest number among the migration files' names; a test holds that
Alembic agrees. So a boot with nothing pending pays a directory listing and not the 300 ms that Alembic
and SQLAlchemy take to import. A new SQLite file does not need them either: it is filled from a snapshot.
"""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

MIGRATIONS = Path(__file__).parent / "migrations"

SQLITE_SNAPSHOT = Path(__file__).parent / "sqlite" / "snapshot.sql"
"""The result of all migrations in an empty SQLite database, schema, rows and version;
``python -m novacron.database.sqlite.snapshot`` writes it anew."""

PROBES = (
    "SELECT slot, node_id, created, seal FROM node_identity LIMIT 1",
    "SELECT node_id, boot_id, beat FROM node_heartbeat LIMIT 1",
    "SELECT node_id, boot_id, addresses, started, stopped FROM node_registration LIMIT 1",
    "SELECT id, name, role, hash, resources, created, created_by, expires, revoked"
    " FROM api_token LIMIT 1",
    "SELECT slot, authority, created, seal FROM cluster_identity LIMIT 1",
    "SELECT node_id, seq, hash, recorded FROM audit_anchor LIMIT 1",
)
"""These must run on a database of the newest schema. Where one fails, the stored schema text is
damaged in a way that SQLite's own check does not see."""


def migrations_after(revision: str | None) -> list[str]:
    """The steps that a database of *revision* lacks, oldest first, as in ``0002 api token``."""
    return [
        name.removesuffix(".py").replace("_", " ")
        for name in sorted(os.listdir(MIGRATIONS / "versions"))
        if name.endswith(".py") and name[:4].isdigit() and name[4] == "_"
        if name[:4] > (revision or "")
    ]


def revisions() -> tuple[str, ...]:
    """Every revision the code knows, oldest first."""
    return tuple(step[:4] for step in migrations_after(None))


def seal(node_id: object, created: object) -> str:
    """Against bit rot, not against people: without it a flipped bit in the owner's id would look
    like another node's database, and the node would refuse to boot for good."""
    return hashlib.sha256(f"{node_id}\n{created!r}".encode("utf-8", "replace")).hexdigest()
