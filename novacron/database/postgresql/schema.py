"""Reads revision and owner of a PostgreSQL database, for the boot and for the commands.

A database belongs to a *cluster*, named by the first authority its nodes have trusted: the SHA-256 of
that authority's public key. Its certificate may be renewed and its key replaced; the name stays, so that
in the middle of that no node takes the database for another cluster's.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from novacron.database.postgresql.errors import read_only
from novacron.database.schema import PROBES, revisions, seal
from novacron.database.store import (
    DatabaseCorruptError,
    DatabaseInvalidError,
    DatabaseSchemaError,
    Row,
)

Query = Callable[[str], Row]
"""Gives the one row of a statement. A command asks the server; a boot has sent :data:`BOOT_QUERIES`
ahead in one round trip, and looks the row up."""

_TABLES = (
    # Not views, nor what belongs to extensions: those are in every administrator's template.
    "SELECT ARRAY(SELECT relname::text FROM pg_class c"
    " WHERE relnamespace = current_schema()::regnamespace AND relkind IN ('r', 'p')"
    " AND NOT relispartition AND NOT EXISTS (SELECT 1 FROM pg_depend"
    " WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') ORDER BY relname)"
)
_PRESENT = (
    "SELECT to_regclass('alembic_version') IS NOT NULL,"
    " to_regclass('cluster_identity') IS NOT NULL, to_regclass('node_identity') IS NOT NULL"
)
_REVISION = "SELECT count(*), min(version_num::text) FROM alembic_version"
_OWNER = (
    # The number's bits: its text depends on the session, and a checksum must not.
    "SELECT authority, float8send(created), seal"
    " FROM (SELECT 1 AS slot) AS place LEFT JOIN cluster_identity USING (slot)"
)
_READ_ONLY = "SELECT pg_is_in_recovery() OR current_setting('transaction_read_only') = 'on'"
_PROBES = "SELECT " + ", ".join(f"EXISTS ({p.replace('LIMIT 1', 'LIMIT 0')})" for p in PROBES)
BOOT_QUERIES = (_READ_ONLY, _TABLES, _PRESENT, _REVISION, _OWNER, _PROBES)


def table_names(query: Query) -> list[str]:
    return list(query(_TABLES)[0])


def refuse_foreign(query: Query, place: str) -> None:
    """Raise DatabaseSchemaError if there are tables, and none with a revision."""
    names = table_names(query)
    if names and "alembic_version" not in names:
        raise _foreign(place, "it holds other tables: " + ", ".join(names[:3]))


def read_revision(query: Query, place: str) -> str | None:
    """The revision of the schema; None if the database is empty. *place* names it in messages.

    Raises:
      DatabaseSchemaError: newer than this code, or another program's.
      DatabaseCorruptError: the revision is unreadable.
    """
    has_revision, *ours = query(_PRESENT)
    if not has_revision:
        refuse_foreign(query, place)
        return None
    count, revision = query(_REVISION)
    if not any(ours):
        if count or len(table_names(query)) > 1:
            raise _foreign(place, "its alembic_version is another program's")
        # Made by Alembic before it ran a migration, and then interrupted.
        return None
    if count != 1 or not revision.isascii() or not revision.isdigit():
        raise _damaged(place, "the schema's version is unreadable")
    known = revisions()
    if revision not in known:
        raise DatabaseSchemaError(
            f"{place} is newer than this NovaCron",
            why=f"its schema is version {revision}, this NovaCron knows up to {known[-1]}",
            remedy="use the NovaCron that migrated it or a later one, or restore a backup from "
            "before the upgrade",
            key="database.postgresql.name",
        )
    return str(revision)


def read_authority(query: Query, place: str) -> str | None:
    """The cluster that owns the database, if any. Raises DatabaseCorruptError for a broken seal."""
    if not query(_PRESENT)[1]:
        return None
    authority, created, sealed = query(_OWNER)
    if authority is None:
        return None
    if sealed != seal(authority, *struct.unpack("!d", created)):
        raise _damaged(place, "the record of its owner does not match its seal")
    return str(authority)


def is_ready(query: Query, ours: tuple[str, ...], where: str) -> bool:
    """Whether a node can use the database as it is; if not, it has to be migrated or claimed.

    Raises:
      DatabaseError: it is read-only, damaged, newer than this code, or not this cluster's.
    """
    place = f"the database at {where}"
    if query(_READ_ONLY)[0]:
        raise read_only(where, "the database is in recovery, or its transactions are read-only")
    newest = read_revision(query, place) == revisions()[-1]
    authority = read_authority(query, place)
    check_authority(authority, ours, place)
    if newest:
        try:
            query(_PROBES)
        except DatabaseInvalidError as error:
            raise _damaged(place, "a table of it is gone or has other columns") from error
    return newest and authority is not None


def check_authority(authority: str | None, ours: tuple[str, ...], place: str) -> None:
    """Refuse the database of another cluster: two clusters with one state would both act on it.

    Args:
      authority: what the database says; None: nobody's yet.
      ours: this cluster's name, then the authorities it has now or had once.

    Raises:
      DatabaseSchemaError: it belongs to another authority.
    """
    if authority is not None and authority not in ours:
        raise DatabaseSchemaError(
            f"{place} belongs to another cluster",
            why=f"it was made by nodes of the authority {authority}, this node trusts "
            f"{', '.join(ours)}",
            remedy="give this cluster its own database.postgresql.name, or have this node join "
            "the cluster the database belongs to",
            key="database.postgresql.name",
        )


def _foreign(place: str, why: str) -> DatabaseSchemaError:
    return DatabaseSchemaError(
        f"{place} is not a NovaCron database",
        why=why,
        remedy="set database.postgresql.name to an empty database",
        key="database.postgresql.name",
    )


def _damaged(place: str, why: str) -> DatabaseCorruptError:
    return DatabaseCorruptError(
        f"{place} is damaged",
        why=why,
        remedy="restore a backup (novacron database restore), see the runbook database-away",
        key="database.postgresql.name",
    )
