"""Runs the actions of ``novacron database`` and prints their results."""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any

from novacron import __version__
from novacron.cli.output.progress import format_size
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.output.result import can_ask, confirmed, is_silent, print_result
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.security.certificate import read_certificate_file
from novacron.cli.stored import ArgumentError, NoNodeError, StoredNode
from novacron.config.options import load_for_command
from novacron.database.copies.loader import check_revision
from novacron.database.copies.operations import (
    DatabaseAdmin,
    ExistingContent,
    Finding,
    RestoreResult,
    Verification,
    format_utc_timestamp,
)
from novacron.database.copies.reader import BackupFile, open_file
from novacron.database.copies.sqlite import SqliteAdmin
from novacron.database.copies.sqlite_restore import lock_out_node
from novacron.database.copies.sqlite_tables import SqliteSnapshot
from novacron.database.copies.tables import (
    BackupInvalidError,
    DatabaseNotEmptyError,
    DatabaseSnapshot,
    describe,
)
from novacron.database.copies.writer import unused_name, write_backup
from novacron.database.schema import migrations_after
from novacron.database.store import DatabaseCorruptError
from novacron.environment.identity import decode_identity
from novacron.parsing.text import format_count
from novacron.system import rights
from novacron.units import NodeId

EXIT_PENDING = 3


class DatabaseProgress(ProgressDisplay):
    """A context manager that shows the progress of a database operation on standard error."""

    def __call__(self, step: str, rows: int = 0, total: int = 0, size_: int = 0) -> None:
        parts = [step]
        if total:
            parts.append(f"{rows} of {total} rows")
        if size_:
            parts.append(format_size(size_))
        self.show(", ".join(parts), rows, total)


def read_node_id(node: StoredNode) -> NodeId:
    """Read the node id from the data directory. Raises NoNodeError if that fails."""
    path = node.directory.identity
    try:
        return decode_identity(path.read_bytes())
    except OSError as error:
        why = error.strerror or type(error).__name__
    except ValueError as error:
        why = str(error)
    raise NoNodeError(
        f"cannot read the node id from {path}",
        why=why,
        remedy="start the node once, or restore its identity.json",
        key="system.data_dir",
    )


def operations_of(node: StoredNode, engine: str | None = None) -> DatabaseAdmin:
    """Return the maintenance operations for *engine*, by default the configured one."""
    kind: type[DatabaseAdmin] = SqliteAdmin
    if (engine or node.settings.database.engine) == "postgresql":
        from novacron.database.copies.postgresql import PostgresqlAdmin

        kind = PostgresqlAdmin
    return kind(
        node.settings.database, node.directory, read_node_id(node), lambda: cluster_ca_hashes(node)
    )


def cluster_ca_hashes(node: StoredNode) -> tuple[str, ...]:
    """Return the CA key hashes that identify the cluster: first, trusted, then former CAs.

    Raises CertificateError for an unreadable CA certificate, RootsError for a corrupt trust bundle.
    """
    from novacron.security.pki import inspection, trust_bundle

    outside = node.settings.security.ca_certificate
    path = Path(outside) if outside else node.directory.pki / "ca.pem"
    data = read_certificate_file(path)
    roots = inspection.load_certificates(data, str(path), "security.ca_certificate")
    trusted = [inspection.key_hash(root.public_key()) for root in roots]
    document = None if outside else trust_bundle.read(data, str(path))
    if document is None:
        return tuple(trusted)
    return tuple(dict.fromkeys((document.cluster, *trusted, *document.former)))


def show_database_status(args: argparse.Namespace) -> int:
    status = operations_of(StoredNode(args, change=False)).status()
    print_result(args, status, _format_status(dict(status)))
    if status["state"] == "unusable":
        return 1
    return 0 if status["state"] == "current" else EXIT_PENDING


def _format_status(status: dict[str, Any]) -> Iterator[str]:
    tables, backups = status.pop("tables"), status.pop("backups")
    shown = {name.replace("_", " "): value for name, value in status.items() if value is not None}
    if status["size"] is not None:
        shown["size"] = format_size(status["size"])
    shown["pending"] = ", ".join(status["pending"]) or "none"
    yield pairs(shown)
    if tables:
        yield f"\n{_format_row_counts(tables)}"
    rows = [[row["made"], format_size(row["size"]), row["file"]] for row in backups]
    yield "\n" + (table(("backup", "size", "file"), rows) if rows else "No backups found.")


def _format_row_counts(tables: list[dict[str, Any]]) -> str:
    return table(("table", "rows"), [[row["table"], row["rows"]] for row in tables])


def migrate_database_schema(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=not args.dry_run)
    target = operations_of(node)
    pending = migrations_after(target.schema_revision())
    if args.dry_run or not pending:
        steps = [
            "Pending schema migrations (run in one transaction):",
            *(f"  {one}" for one in pending),
        ]
        text = steps if pending else "The schema is up to date."
        print_result(args, {"pending": pending, "migrated": False}, text)
        return EXIT_PENDING if pending else 0
    node.audit("database.migrate", target.place, steps=pending)
    with DatabaseProgress(silent=is_silent(args)) as report:
        result = target.migrate_schema(report)
    backup = None if result.backup is None else str(result.backup)
    document = {"pending": [], "migrated": True, "from": result.before, "to": result.after}
    lines = [f"Migrated from version {result.before or 'none'} to {result.after}."]
    if backup is not None:
        lines.append(f"Backup from before the migration: {backup}")
    return print_result(args, document | {"backup": backup}, lines)


def verify_database(args: argparse.Namespace) -> int:
    if args.backup:
        return _verify_backup_file(args)
    target = operations_of(StoredNode(args, change=False))
    return _report_findings(args, target.place, target.verify(full=not args.quick))


def _report_findings(args: argparse.Namespace, place: str, result: Verification) -> int:
    """Print the problems of a database or its backup, and return the exit status."""
    found = result.findings
    rows = [{"what": one.what, "remedy": one.remedy} for one in found]
    lines = [f"{cell(one.what)}. {one.remedy[:1].upper()}{one.remedy[1:]}." for one in found]
    lines += [f"Note: {cell(note)}." for note in result.notes]
    count = "1 finding." if len(found) == 1 else f"{len(found)} findings."
    lines.append(f"{place}: " + (count if found else "no problems found."))
    document = {"place": place, "ok": not found, "findings": rows, "notes": result.notes}
    print_result(args, document, lines)
    return 1 if found else 0


def _verify_backup_file(args: argparse.Namespace) -> int:
    busy_timeout = load_for_command(args).settings.database.busy_timeout
    try:
        source = _open_backup_file(Path(args.backup), busy_timeout)
        with closing(source), DatabaseProgress(silent=is_silent(args)) as report:
            source.verify(report)
            document = _describe_file(source)
    except (BackupInvalidError, DatabaseCorruptError) as error:
        # Corruption is a finding here, not a failure of the command.
        finding = Finding(error.why or error.what, error.remedy)
        return _report_findings(args, args.backup, Verification([finding], []))
    fields = {name: value for name, value in document.items() if name != "tables"}
    blocks = (pairs(fields), _format_row_counts(document["tables"]), "No problems found.")
    return print_result(args, document | {"ok": True}, "\n\n".join(blocks))


def _open_backup_file(path: Path, busy_timeout: float) -> BackupFile | SqliteSnapshot:
    with rights.as_reader(path):
        return open_file(path, busy_timeout=busy_timeout)


def back_up_database(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=True)
    source = operations_of(node)
    path = Path(args.file) if args.file else unused_name(source.backups, "novacron")
    started = time.monotonic()
    with (
        DatabaseProgress(silent=is_silent(args)) as report,
        closing(source.open_read_snapshot()) as snapshot,
    ):
        node.audit("database.backup", source.place, file=str(path.absolute()))
        with rights.as_writer(path) if args.file else nullcontext():
            backup = write_backup(snapshot, path, __version__, report)
    took = time.monotonic() - started
    document = {
        "file": str(backup.path),
        "size": backup.size,
        "sha256": backup.sha256,
        "seconds": round(took, 3),
        **describe(snapshot),
    }
    text = f"{backup.path}: {format_count(backup.header.total_rows, 'row')}, {format_size(backup.size)}, in {took:.1f} s."
    return print_result(args, document, [text, f"SHA-256 (stored in the trailer): {backup.sha256}"])


def restore_database(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=True)
    target = operations_of(node)
    busy_timeout = node.settings.database.busy_timeout
    with closing(_open_backup_file(Path(args.file), busy_timeout)) as source:
        return _replace_database(args, node, target, source)


def copy_sqlite_to_postgresql(args: argparse.Namespace) -> int:
    kind, colon, name = args.source.partition(":")
    if kind != "sqlite" or not colon:
        raise ArgumentError(
            f"cannot copy from {args.source}",
            why="only a SQLite file can be copied",
            remedy="use sqlite:PATH; for PostgreSQL, create a backup and restore it",
        )
    node = StoredNode(args, change=True)
    target = operations_of(node, args.to)
    own = Path(node.settings.database.path or node.directory.database / "novacron.db")
    path = Path(name) if name else own
    # Writes by a running node after the copy starts would be lost.
    with rights.as_reader(path):
        found = path.stat() if path.exists() else None
    is_own = found is not None and own.exists() and os.path.samestat(found, own.stat())
    stopped = is_own and not args.force
    with lock_out_node(node.directory, "copy") if stopped else nullcontext():
        with rights.as_reader(path):
            source = SqliteSnapshot(path, busy_timeout=node.settings.database.busy_timeout)
        with closing(source):
            return _replace_database(args, node, target, source)


def _replace_database(
    args: argparse.Namespace,
    node: StoredNode,
    target: DatabaseAdmin,
    source: BackupFile | SqliteSnapshot,
) -> int:
    """Verify *source*, ask for confirmation, and restore it over *target*."""
    check_revision(source)
    if not args.adopt:
        target.check_snapshot_owner(source)
    with DatabaseProgress(silent=is_silent(args)) as report:
        source.verify(report)
    with target.exclusive_access(args.action, force=args.force):
        existing = target.describe_existing_data()
        if not args.adopt:
            target.check_existing_owner(existing)
        if existing is not None and (existing.rows or existing.fault):
            _confirm_replacement(
                args, target, existing, yes=args.force if args.action == "copy" else args.yes
            )
        node.audit(
            f"database.{args.action}",
            target.place,
            source=source.place,
            replaces=None if existing is None else {"rows": existing.rows, "fault": existing.fault},
        )
        with DatabaseProgress(silent=is_silent(args)) as report:
            result = target.restore(source, report, keep=not args.discard)
    document = {
        "place": target.place,
        "source": source.place,
        "revision": result.revision,
        "replaced": None if existing is None else existing._asdict(),
        "kept": None if result.kept is None else str(result.kept),
        "tables": [one._asdict() for one in result.tables],
    }
    return print_result(args, document, _format_restore(args, target, source, result))


def _confirm_replacement(
    args: argparse.Namespace, target: DatabaseAdmin, existing: ExistingContent, *, yes: bool
) -> None:
    """Ask before overwriting a non-empty database; raise DatabaseNotEmptyError if not confirmed."""
    words = _describe_existing_database(existing)
    if not (yes and is_silent(args)):
        print(f"{target.place} will be replaced: {words}.", file=sys.stderr)
    if yes:
        return
    if args.action == "copy":
        raise DatabaseNotEmptyError(
            f"{target.place} is not empty",
            why=f"the database holds {words}",
            remedy="choose an empty database, or add --force to replace this one",
            key="database.postgresql.name",
        )
    if can_ask(args):
        if confirmed("Replace it?"):
            return
        raise DatabaseNotEmptyError(
            f"{target.place} was not replaced", why="cancelled at the prompt"
        )
    raise DatabaseNotEmptyError(
        f"{target.place} was not replaced",
        why=f"the database already exists ({words}), and no confirmation prompt is possible",
        remedy="add --yes to replace it",
    )


def _describe_existing_database(existing: ExistingContent) -> str:
    parts = [format_count(existing.rows, "row"), format_size(existing.size)]
    if existing.revision is not None:
        parts.append(f"schema version {existing.revision}")
    if existing.owner is not None:
        parts.append(f"owned by {existing.owner}")
    if existing.fault:
        parts.append(f"corrupt ({cell(existing.fault)})")
    return ", ".join(parts)


def _format_restore(
    args: argparse.Namespace, target: DatabaseAdmin, source: DatabaseSnapshot, result: RestoreResult
) -> Iterator[str]:
    rows = sum(one.rows for one in result.tables)
    if args.action == "copy":
        columns = ("table", "rows", "checksum")
        yield table(columns, [[one.table, one.rows, one.checksum] for one in result.tables])
        yield "\nRow counts and checksums match."
    yield f"Wrote and verified {format_count(rows, 'row')} from {source.place} in {target.place}."
    if source.revision != result.revision:
        yield f"The schema was migrated from version {source.revision} to {result.revision}."
    if result.kept is not None:
        yield f"Previous database: {result.kept}"


def _describe_file(source: DatabaseSnapshot) -> dict[str, Any]:
    document: dict[str, Any] = {"file": source.place}
    if isinstance(source, BackupFile):
        document |= {
            "made": format_utc_timestamp(source.header.created),
            "novacron": source.header.version,
            "size": source.size,
            "sha256": source.sha256,
        }
    return document | describe(source)


ACTIONS = {
    "status": show_database_status,
    "migrate": migrate_database_schema,
    "verify": verify_database,
    "backup": back_up_database,
    "restore": restore_database,
    "copy": copy_sqlite_to_postgresql,
}
