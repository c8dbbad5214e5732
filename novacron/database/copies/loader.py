"""Copies every row from a snapshot into a destination, then verifies the copy."""

from __future__ import annotations

from collections.abc import Iterator

from novacron.database.copies.tables import (
    BackupInvalidError,
    Destination,
    Report,
    Row,
    RowChecksum,
    Snapshot,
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
    """Independent of row order; see :class:`~novacron.database.copies.tables.RowChecksum`."""


def check_revision(snapshot: Snapshot) -> None:
    """Raise DatabaseSchemaError if *snapshot* has a schema newer than this release supports."""
    known = revisions()
    if snapshot.revision not in known:
        raise DatabaseSchemaError(
            f"{snapshot.place} is newer than this NovaCron release",
            why=f"the schema is version {snapshot.revision}, and this release supports {known[0]} to {known[-1]}",
            remedy="use the NovaCron release that wrote it, or a later one",
        )


def load(snapshot: Snapshot, destination: Destination, report: Report) -> list[LoadedTable]:
    """Copy *snapshot* into *destination* and verify it by reading it back. Does not commit.

    Raises BackupInvalidError on a schema mismatch, DatabaseCorruptError if the read-back differs.
    """
    total = sum(table.rows for table in snapshot.tables)
    report("creating tables", 0, total)
    theirs = {table.name: table for table in destination.prepare()}
    for table in snapshot.tables:
        _check_table_fits(snapshot, table, theirs.get(table.name))
    done = 0

    def new_sum(table: Table) -> RowChecksum:
        # The kinds are the destination's, so that both sides are read in the same way.
        kinds = {column.name: column.kind for column in theirs[table.name].columns}
        return RowChecksum([kinds[column.name] for column in table.columns])

    def summed(rows: Iterator[Row], into: RowChecksum, step: str) -> Iterator[Row]:
        nonlocal done
        for row in rows:
            into.add(row)
            done += 1
            if done % _ROWS_PER_REPORT == 0:
                report(step, done, 2 * total)
            yield row
        report(step, done, 2 * total)

    sums = [(table, new_sum(table)) for table in snapshot.tables]
    for table, written in sums:
        destination.load(table, summed(snapshot.rows(table), written, f"loading {table.name}"))
    for table, written in sums:
        back = new_sum(table)
        for _row in summed(destination.rows(table), back, f"verifying {table.name}"):
            pass
        if (back.rows, back.value) != (written.rows, written.value):
            raise DatabaseCorruptError(
                f"data read back from {destination.place} differs from what was written",
                why=f"{written.rows} rows with checksum {written.text} were written to {table.name}, but it has {back.rows} with {back.text}",
                remedy="nothing was changed; check the database host's disk and memory",
            )
    return [LoadedTable(table.name, found.rows, found.text) for table, found in sums]


def _check_table_fits(snapshot: Snapshot, table: Table, theirs: Table | None) -> None:
    if theirs is None:
        why = f"table {table.name} is not part of NovaCron's schema"
        remedy = "move that table to a separate database, and create the backup again"
    else:
        names = {column.name for column in theirs.columns}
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
