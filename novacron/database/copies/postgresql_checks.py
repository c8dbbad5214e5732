"""The checks of ``novacron database verify`` on PostgreSQL. They change nothing."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator

from novacron.database.copies.operations import (
    Finding,
    Verification,
    foreign_key_finding,
    schema_findings,
)
from novacron.database.copies.postgresql_tables import (
    KINDS_OF_TYPES,
    catalogue_columns,
    copy_out,
    foreign_keys,
    postgresql_tables,
    require_schema_revision,
)
from novacron.database.copies.sqlite_tables import affinity
from novacron.database.copies.tables import STAMP_TABLE, Owner, quoted
from novacron.database.postgresql.schema import read_authority
from novacron.database.postgresql.session import PgSession
from novacron.database.schema import revisions
from novacron.database.store import DatabaseCorruptError, DatabaseUnavailableError


def verify_postgresql(
    session: PgSession, place: str, owns: Callable[[Owner], bool], *, full: bool
) -> Verification:
    """Check the database; *full* also reads every row and runs amcheck. Raises DatabaseError."""
    findings: list[Finding] = []
    notes: list[str] = []
    for check in (
        _check_database_owner(session, place, owns),
        _find_schema_mismatches(session, place),
        _catalogue_findings(session),
        _reference_findings(session),
        _find_corrupt_indexes(session, full, notes),
        _row_findings(session) if full else (),
    ):
        try:
            findings.extend(check)
        except DatabaseCorruptError as error:
            findings.append(Finding(error.why, error.remedy))
    if session.fetch_value("SHOW data_checksums") != "on":
        notes.append(
            "the server has page checksums disabled, so a flipped bit in a value goes undetected"
        )
    return Verification(findings, notes)


def _check_database_owner(
    session: PgSession, place: str, owns: Callable[[Owner], bool]
) -> Iterator[Finding]:
    """Yield a verification finding if the database belongs to another cluster's CA."""
    require_schema_revision(session, place)
    authority = read_authority(session.fetch_row, place)
    if authority is not None and not owns(Owner("cluster", authority)):
        yield Finding(
            f"the database belongs to another cluster, whose CA is {authority}",
            "set database.postgresql.name to this cluster's database, or restore that CA",
        )


def _find_schema_mismatches(session: PgSession, place: str) -> Iterator[Finding]:
    if require_schema_revision(session, place) == revisions()[-1]:
        differs = "{name} is {found}, but the migrations define it as {wanted}"
        yield from schema_findings(_read_actual_schema(session), _read_expected_schema, differs)


def _read_expected_schema(raw: sqlite3.Connection) -> dict[str, str]:
    found = {}
    for (table,) in raw.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall():
        if table == STAMP_TABLE or table.startswith("sqlite_"):
            continue
        key: list[tuple[int, str]] = []
        for _cid, name, declared, notnull, _default, pk in raw.execute(
            f"PRAGMA table_info({quoted(table)})"
        ):
            found[f"column {table}.{name}"] = _describe_column_type(
                affinity(declared), bool(notnull or pk)
            )
            if pk:
                key.append((pk, name))
        found[f"key of {table}"] = ", ".join(name for _, name in sorted(key))
        for _seq, index, unique, origin, _partial in raw.execute(
            f"PRAGMA index_list({quoted(table)})"
        ).fetchall():
            columns = [row[2] for row in raw.execute(f"PRAGMA index_info({quoted(index)})")]
            if origin == "c":
                found[f"index {index}"] = _describe_index_columns(bool(unique), columns)
            elif origin == "u":
                found[f"uniqueness of {table} ({', '.join(columns)})"] = "kept"
        keys: dict[int, list[tuple[str, str, str]]] = {}
        for number, _seq, parent, column, other, *_rest in raw.execute(
            f"PRAGMA foreign_key_list({quoted(table)})"
        ):
            keys.setdefault(number, []).append((parent, column, other))
        for parts in keys.values():
            name = _describe_foreign_key(
                table, [p[1] for p in parts], parts[0][0], [p[2] for p in parts]
            )
            found[name] = "kept"
    return found


def _read_actual_schema(session: PgSession) -> dict[str, str]:
    found = {}
    for table, name, kind, notnull, _generated in catalogue_columns(session):
        if table != STAMP_TABLE:
            found[f"column {table}.{name}"] = _describe_column_type(
                KINDS_OF_TYPES.get(kind, kind), notnull
            )
    for table, index, unique, primary, columns, constrained in session.fetch(
        "SELECT t.relname, i.relname, x.indisunique, x.indisprimary, ARRAY(SELECT a.attname::text"
        " FROM unnest(x.indkey) WITH ORDINALITY k(number, place) JOIN pg_attribute a"
        " ON a.attrelid = x.indrelid AND a.attnum = k.number ORDER BY k.place),"
        " EXISTS (SELECT 1 FROM pg_constraint n WHERE n.conindid = x.indexrelid)"
        " FROM pg_index x JOIN pg_class i ON i.oid = x.indexrelid"
        " JOIN pg_class t ON t.oid = x.indrelid"
        " WHERE t.relnamespace = current_schema()::regnamespace AND t.relname <> %s",
        (STAMP_TABLE,),
    ):
        if primary:
            found[f"key of {table}"] = ", ".join(columns)
        elif not constrained:
            found[f"index {index}"] = _describe_index_columns(unique, columns)
        elif unique:
            found[f"uniqueness of {table} ({', '.join(columns)})"] = "kept"
    for table, parent, columns, others in foreign_keys(session):
        found[_describe_foreign_key(table, columns, parent, others)] = "kept"
    return found


def _describe_foreign_key(table: str, columns: list[str], parent: str, others: list[str]) -> str:
    return f"reference from {table} ({', '.join(columns)}) to {parent} ({', '.join(others)})"


def _describe_column_type(kind: str, notnull: bool) -> str:
    return f"{kind}, {'not null' if notnull else 'null'}"


def _describe_index_columns(unique: bool, columns: list[str]) -> str:
    return f"{'unique, ' if unique else ''}on {', '.join(columns)}"


def _catalogue_findings(session: PgSession) -> Iterator[Finding]:
    """Report constraints and indexes that exist but are marked invalid."""
    for kind, name, table in session.fetch(
        "SELECT 'constraint', conname, conrelid::regclass::text FROM pg_constraint"
        " WHERE connamespace = current_schema()::regnamespace AND NOT convalidated"
        " UNION ALL SELECT 'index', i.relname, x.indrelid::regclass::text FROM pg_index x"
        " JOIN pg_class i ON i.oid = x.indexrelid"
        " WHERE i.relnamespace = current_schema()::regnamespace"
        " AND NOT (x.indisvalid AND x.indisready)"
    ):
        yield Finding(
            f"the {kind} {name} of {table} is not valid",
            "see the server's manual on REINDEX and VALIDATE CONSTRAINT",
        )


def _reference_findings(session: PgSession) -> Iterator[Finding]:
    """Report foreign key violations, which disabled triggers or corruption can cause."""
    for table, parent, columns, others in foreign_keys(session):
        join_condition = " AND ".join(
            f"p.{quoted(other)} = c.{quoted(column)}"
            for column, other in zip(columns, others, strict=True)
        )
        not_null = " AND ".join(f"c.{quoted(column)} IS NOT NULL" for column in columns)
        if session.fetch(
            f"SELECT 1 FROM {quoted(table)} c WHERE {not_null} AND NOT EXISTS"
            f" (SELECT 1 FROM {quoted(parent)} p WHERE {join_condition}) LIMIT 1"
        ):
            yield foreign_key_finding(table, parent)


def _find_corrupt_indexes(session: PgSession, full: bool, notes: list[str]) -> Iterator[Finding]:
    schema = session.fetch_value(
        "SELECT extnamespace::regnamespace::text FROM pg_extension WHERE extname = 'amcheck'"
    )
    if schema is None:
        notes.append(
            "indexes were not checked: run CREATE EXTENSION amcheck in this database to enable that"
        )
        return
    for oid, name in session.fetch(
        "SELECT i.oid, i.relname FROM pg_index x JOIN pg_class i ON i.oid = x.indexrelid"
        " JOIN pg_am a ON a.oid = i.relam WHERE a.amname = 'btree' AND x.indisvalid"
        " AND i.relnamespace = current_schema()::regnamespace ORDER BY i.relname"
    ):
        try:
            session.fetch(f"SELECT {schema}.bt_index_check(%s, %s)", (oid, full))
        except DatabaseCorruptError as error:
            yield Finding(f"index {name} is corrupt: {error.why}", f"REINDEX INDEX {quoted(name)}")
        except DatabaseUnavailableError as error:
            notes.append(
                f"indexes were not checked: {error.why}. GRANT EXECUTE ON FUNCTION "
                "bt_index_check(regclass, boolean) TO the role"
            )
            return


def _row_findings(session: PgSession) -> Iterator[Finding]:
    """Read every row as a backup would, and report the tables that are unreadable."""
    for table in postgresql_tables(session, count=False):
        try:
            for _row in copy_out(session, table):
                pass
        except DatabaseCorruptError as error:
            yield Finding(f"the table {table.name} cannot be read: {error.why}", error.remedy)
