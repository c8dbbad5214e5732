"""Runs the actions of ``novacron database`` and prints their results."""

from __future__ import annotations

import argparse
import os
import sys
import time
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any

from novacron import __version__
from novacron.cli.output.progress import format_size
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.output.tables import as_json, cell, pairs, table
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
    from novacron.cli.security.certificate import read_certificate_file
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
    if args.json:
        print(as_json(status))
    else:
        _print_database_status(status)
    if status["state"] == "unusable":
        return 1
    return 0 if status["state"] == "current" else EXIT_PENDING


def _print_database_status(status: dict[str, Any]) -> None:
    tables, backups = status.pop("tables"), status.pop("backups")
    shown = {name.replace("_", " "): value for name, value in status.items() if value is not None}
    if status["size"] is not None:
        shown["size"] = format_size(status["size"])
    shown["pending"] = ", ".join(status["pending"]) or "none"
    print(pairs(shown))
    if tables:
        print()
        print(table(("table", "rows"), [[row["table"], row["rows"]] for row in tables]))
    print()
    if backups:
        rows = [[row["made"], format_size(row["size"]), row["file"]] for row in backups]
        print(table(("backup", "size", "file"), rows))
    else:
        print("No backups found.")


def migrate_database_schema(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=not args.dry_run)
    target = operations_of(node)
    pending = migrations_after(target.schema_revision())
    if args.dry_run or not pending:
        if args.json:
            print(as_json({"pending": pending, "migrated": False}))
        elif pending:
            print("Pending schema migrations (run in one transaction):")
            print("\n".join(f"  {step}" for step in pending))
        else:
            print("The schema is up to date.")
        return EXIT_PENDING if pending else 0
    node.audit("database.migrate", target.place, steps=pending)
    with DatabaseProgress(silent=args.json) as report:
        result = target.migrate_schema(report)
    if args.json:
        document = {"pending": [], "migrated": True, "from": result.before, "to": result.after}
        print(as_json(document | {"backup": None if result.backup is None else str(result.backup)}))
        return 0
    print(f"Migrated from version {result.before or 'none'} to {result.after}.")
    if result.backup is not None:
        print(f"Backup from before the migration: {result.backup}")
    return 0


def verify_database(args: argparse.Namespace) -> int:
    if args.backup:
        return _verify_backup_file(args)
    target = operations_of(StoredNode(args, change=False))
    result = target.verify(full=not args.quick)
    _print_verification_findings(target.place, result, as_document=args.json)
    return 1 if result.findings else 0


def _print_verification_findings(place: str, result: Verification, *, as_document: bool) -> None:
    """Print the problems found by verifying a database or its backup, as text or JSON."""
    found = result.findings
    if as_document:
        rows = [{"what": one.what, "remedy": one.remedy} for one in found]
        print(as_json({"place": place, "ok": not found, "findings": rows, "notes": result.notes}))
        return
    for one in found:
        print(f"{cell(one.what)}. {one.remedy[:1].upper()}{one.remedy[1:]}.")
    for note in result.notes:
        print(f"Note: {cell(note)}.")
    count = "1 finding." if len(found) == 1 else f"{len(found)} findings."
    print(f"{place}: " + (count if found else "no problems found."))


def _verify_backup_file(args: argparse.Namespace) -> int:
    busy_timeout = load_for_command(args).settings.database.busy_timeout
    try:
        source = _open_backup_file(Path(args.backup), busy_timeout)
        with closing(source), DatabaseProgress(silent=args.json) as report:
            source.verify(report)
            document = _describe_file(source)
    except (BackupInvalidError, DatabaseCorruptError) as error:
        # Corruption is a finding here, not a failure of the command.
        finding = Finding(error.why or error.what, error.remedy)
        _print_verification_findings(
            args.backup, Verification([finding], []), as_document=args.json
        )
        return 1
    if args.json:
        print(as_json(document | {"ok": True}))
    else:
        rows = document.pop("tables")
        print(pairs(document))
        print()
        print(table(("table", "rows"), [[row["table"], row["rows"]] for row in rows]))
        print("\nNo problems found.")
    return 0


def _open_backup_file(path: Path, busy_timeout: float) -> BackupFile | SqliteSnapshot:
    with rights.as_reader(path):
        return open_file(path, busy_timeout=busy_timeout)


def back_up_database(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=True)
    source = operations_of(node)
    path = Path(args.file) if args.file else unused_name(source.backups, "novacron")
    started = time.monotonic()
    with (
        DatabaseProgress(silent=args.json) as report,
        closing(source.open_read_snapshot()) as snapshot,
    ):
        node.audit("database.backup", source.place, file=str(path.absolute()))
        with rights.as_writer(path) if args.file else nullcontext():
            backup = write_backup(snapshot, path, __version__, report)
    took = time.monotonic() - started
    if args.json:
        document = {
            "file": str(backup.path),
            "size": backup.size,
            "sha256": backup.sha256,
            "seconds": round(took, 3),
            **describe(snapshot),
        }
        print(as_json(document))
    else:
        rows = backup.header.total_rows
        print(f"{backup.path}: {rows} rows, {format_size(backup.size)}, in {took:.1f} s.")
        print(f"SHA-256 (stored in the trailer): {backup.sha256}")
    return 0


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
    with DatabaseProgress(silent=args.json) as report:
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
        with DatabaseProgress(silent=args.json) as report:
            result = target.restore(source, report, keep=not args.discard)
    _print_restore_result(args, target, source, existing, result)
    return 0


def _confirm_replacement(
    args: argparse.Namespace, target: DatabaseAdmin, existing: ExistingContent, *, yes: bool
) -> None:
    """Ask before overwriting a non-empty database; raise DatabaseNotEmptyError if not confirmed."""
    words = _describe_existing_database(existing)
    if not args.json or not yes:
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
    if sys.stdin.isatty() and not args.json:
        print("Replace it? [y/N] ", end="", file=sys.stderr, flush=True)
        if sys.stdin.readline().strip().lower() in ("y", "yes"):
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
    parts = [f"{existing.rows} rows", format_size(existing.size)]
    if existing.revision is not None:
        parts.append(f"schema version {existing.revision}")
    if existing.owner is not None:
        parts.append(f"owned by {existing.owner}")
    if existing.fault:
        parts.append(f"corrupt ({cell(existing.fault)})")
    return ", ".join(parts)


def _print_restore_result(
    args: argparse.Namespace,
    target: DatabaseAdmin,
    source: DatabaseSnapshot,
    existing: ExistingContent | None,
    result: RestoreResult,
) -> None:
    if args.json:
        document = {
            "place": target.place,
            "source": source.place,
            "revision": result.revision,
            "replaced": None if existing is None else existing._asdict(),
            "kept": None if result.kept is None else str(result.kept),
            "tables": [one._asdict() for one in result.tables],
        }
        print(as_json(document))
        return
    rows = sum(one.rows for one in result.tables)
    if args.action == "copy":
        columns = ("table", "rows", "checksum")
        print(table(columns, [[one.table, one.rows, one.checksum] for one in result.tables]))
        print("\nRow counts and checksums match.")
    print(f"Wrote and verified {rows} rows from {source.place} in {target.place}.")
    if source.revision != result.revision:
        print(f"The schema was migrated from version {source.revision} to {result.revision}.")
    if result.kept is not None:
        print(f"Previous database: {result.kept}")


def _describe_file(source: DatabaseSnapshot) -> dict[str, Any]:
    """Return the JSON description of a verified backup."""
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
