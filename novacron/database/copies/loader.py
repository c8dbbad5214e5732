"""Copies every row from a snapshot into a destination, then verifies the copy."""

from __future__ import annotations

from collections.abc import Iterator

from novacron.database.copies.tables import (
    BackupInvalidError,
    DatabaseSnapshot,
    Report,
    RestoreTarget,
    Row,
    RowChecksum,
    Table,
)
from novacron.database.schema import revisions
from novacron.database.store import DatabaseCorruptError, DatabaseSchemaError
from novacron.record import Record

_ROWS_PER_REPORT: int = 256


class LoadedTable(Record):
    table: str
    rows: int
    checksum: str


def check_revision(snapshot: DatabaseSnapshot) -> None:
    """Raise DatabaseSchemaError if *snapshot* has a schema newer than this release supports."""
    known = revisions()
    if snapshot.revision not in known:
        raise DatabaseSchemaError(
            f"{snapshot.place} is newer than this NovaCron release",
            why=f"the schema is version {snapshot.revision}, and this release supports {known[0]} to {known[-1]}",
            remedy="use the NovaCron release that wrote it, or a later one",
        )


def load(
    snapshot: DatabaseSnapshot, destination: RestoreTarget, report: Report
) -> list[LoadedTable]:
    """Copy *snapshot* into *destination* and verify it by reading it back. Does not commit.

    Raises BackupInvalidError on a schema mismatch, DatabaseCorruptError if the read-back differs.
    """
    total = sum(table.rows for table in snapshot.tables)
    report("creating tables", 0, total)
    destination_tables = {table.name: table for table in destination.prepare()}
    for table in snapshot.tables:
        _check_table_matches_schema(snapshot, table, destination_tables.get(table.name))
    done = 0

    def new_row_checksum(table: Table) -> RowChecksum:
        # The kinds are the destination's, so that both sides are read in the same way.
        kinds = {column.name: column.kind for column in destination_tables[table.name].columns}
        return RowChecksum([kinds[column.name] for column in table.columns])

    def checksum_rows(rows: Iterator[Row], into: RowChecksum, step: str) -> Iterator[Row]:
        nonlocal done
        for row in rows:
            into.add_row(row)
            done += 1
            if done % _ROWS_PER_REPORT == 0:
                report(step, done, 2 * total)
            yield row
        report(step, done, 2 * total)

    sums = [(table, new_row_checksum(table)) for table in snapshot.tables]
    for table, written in sums:
        destination.load(
            table, checksum_rows(snapshot.rows(table), written, f"loading {table.name}")
        )
    for table, written in sums:
        back = new_row_checksum(table)
        for _row in checksum_rows(destination.rows(table), back, f"verifying {table.name}"):
            pass
        if (back.rows, back.value) != (written.rows, written.value):
            raise DatabaseCorruptError(
                f"data read back from {destination.place} differs from what was written",
                why=f"{written.rows} rows with checksum {written.hexdigest} were written to {table.name}, but it has {back.rows} with {back.hexdigest}",
                remedy="nothing was changed; check the database host's disk and memory",
            )
    return [LoadedTable(table.name, found.rows, found.hexdigest) for table, found in sums]


def _check_table_matches_schema(
    snapshot: DatabaseSnapshot, table: Table, schema_table: Table | None
) -> None:
    if schema_table is None:
        why = f"table {table.name} is not part of NovaCron's schema"
        remedy = "move that table to a separate database, and create the backup again"
    else:
        names = {column.name for column in schema_table.columns}
        unknown = [column.name for column in table.columns if column.name not in names]
        if not unknown:
            return
        why = f"column {unknown[0]} of table {table.name} is not part of NovaCron's schema"
        remedy = "drop that column in the source database, and create the backup again"
    raise BackupInvalidError(
        f"{snapshot.place} does not match schema version {snapshot.revision}",
        why=why,
        remedy=remedy,
    )
