"""The expected database schema, available without importing Alembic.

The latest revision is the highest number in the migration file names, which a test checks against
Alembic. A boot with nothing pending thus costs a directory listing instead of 300 ms of imports. A
new SQLite file is created from a snapshot, also without Alembic.
"""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

MIGRATIONS = Path(__file__).parent / "migrations"

SQLITE_SNAPSHOT = Path(__file__).parent / "sqlite" / "snapshot.sql"
"""A fully migrated empty database, dumped by ``python -m novacron.database.sqlite.snapshot``."""

PROBES = (
    "SELECT slot, node_id, created, seal FROM node_identity LIMIT 1",
    "SELECT node_id, boot_id, beat FROM node_heartbeat LIMIT 1",
    "SELECT node_id, boot_id, addresses, started, stopped FROM node_registration LIMIT 1",
    "SELECT id, name, role, hash, resources, created, created_by, expires, revoked"
    " FROM api_token LIMIT 1",
    "SELECT slot, authority, created, seal FROM cluster_identity LIMIT 1",
    "SELECT node_id, seq, hash, recorded FROM audit_anchor LIMIT 1",
)
"""Queries that must succeed on the latest schema; they detect corruption SQLite's check misses."""


def migrations_after(revision: str | None) -> list[str]:
    """Return the names of the migrations after *revision*, oldest first (``0002 api token``)."""
    return [
        name.removesuffix(".py").replace("_", " ")
        for name in sorted(os.listdir(MIGRATIONS / "versions"))
        if name.endswith(".py") and name[:4].isdigit() and name[4] == "_"
        if name[:4] > (revision or "")
    ]


def revisions() -> tuple[str, ...]:
    """Return all known schema revisions, oldest first."""
    return tuple(step[:4] for step in migrations_after(None))


def owner_checksum(node_id: object, created: object) -> str:
    """Return a checksum of the database's owner row, to detect bit rot (not tampering).

    Without it, a flipped bit would look like another node's database and block every boot.
    """
    return hashlib.sha256(f"{node_id}\n{created!r}".encode("utf-8", "replace")).hexdigest()
