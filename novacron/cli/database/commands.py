"""Arguments and help of ``novacron database``; ``actions`` implements the subcommands."""

from __future__ import annotations

import argparse

from novacron.cli.manual import manual
from novacron.cli.stored import Subparsers, add_action

_FILES = {
    "DATA_DIR/database/novacron.db": "the database, unless database.path is set",
    "DATA_DIR/database/backups/*.ncb": "backups created without a file name",
    "DATA_DIR/database/backups/*.db": "copies taken before a schema migration",
    "DATA_DIR/database/novacron.db.replaced.*": "the database that a restore replaced; remove it when no longer needed",
}


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron database`` command and its actions to the parser."""
    parser = subparsers.add_parser(
        "database",
        help="Check, migrate, back up and restore the database",
        description="Maintain the node's database directly: its SQLite file, or the server that database.engine\nselects. Unless stated otherwise, the node may be running or stopped. Changes are recorded\nin the audit log.",
        epilog=manual(
            examples=[
                ("novacron database status", "check that the database is usable"),
                ("novacron database backup", "create a consistent online backup"),
                ("novacron database restore BACKUP", ""),
            ],
            files=_FILES,
        ),
    )
    parser.set_defaults(run=_run_database_action)
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)

    add_action(
        actions,
        "status",
        "Show the database status",
        "Show the engine, location, schema version, owner, size, row counts, pending migrations and\nlatest backups; for a server also its version, role and connection encryption. Read-only.",
        [
            ("novacron database status", ""),
            ("novacron database status --json | jq -r .state", "for scripts"),
        ],
        {
            "0": "usable, and the schema is up to date",
            "1": "not usable; the reason is printed",
            "3": "migrations are pending, or there is no database yet; the next boot handles both",
        },
    )

    migrate = add_action(
        actions,
        "migrate",
        "Migrate the schema to the latest version",
        "Run the pending migrations, as the next boot would. With SQLite, the node must be stopped, and\nthe file is first copied to database/backups/. With PostgreSQL, one process migrates while\nthe others wait.",
        [
            ("novacron database migrate --dry-run", ""),
            ("novacron database migrate", "migrate now instead of at the next boot"),
        ],
        {"0": "the schema is up to date", "3": "with --dry-run: migrations are pending"},
    )
    migrate.add_argument("--dry-run", action="store_true", help="only list pending migrations")

    verify = add_action(
        actions,
        "verify",
        "Check the database or a backup for corruption",
        "Check the database's pages (PostgreSQL: its indexes, if the amcheck extension is installed),\nschema, foreign keys and owner. With BACKUP, check every row and the checksum of that file\ninstead. Read-only.",
        [
            ("novacron database verify", "full check, including indexes"),
            ("novacron database verify /mnt/backup/node1.ncb", "check a backup"),
        ],
        {"0": "no problems found", "1": "problems were found and listed"},
    )
    verify.add_argument(
        "backup", metavar="BACKUP", nargs="?", help="backup file, or copy of a SQLite file"
    )
    verify.add_argument("--quick", action="store_true", help="do not verify database indexes")

    _add_backup_restore_copy_commands(actions)


def _add_backup_restore_copy_commands(actions: Subparsers) -> None:
    backup = add_action(
        actions,
        "backup",
        "Back up the database while the node is running",
        "Write a consistent snapshot of the database to one compressed file with mode 0600. Nodes keep\nrunning. The backup can be restored to either engine, with this or a later schema version. It\nis written atomically and never overwrites a file. Store it on a different disk. It contains\nno secrets, certificates or audit log: also copy DATA_DIR/secrets and DATA_DIR/pki.",
        [
            ("novacron database backup", "to a timestamped file in database/backups/"),
            ("novacron database backup /mnt/backup/node1-$(date +%F).ncb", "to another disk"),
        ],
    )
    backup.add_argument("file", metavar="FILE", nargs="?", help="backup file to create")

    restore = add_action(
        actions,
        "restore",
        "Restore the database from a backup",
        "Replace the database with FILE: a backup of either engine, or a copy of a node's SQLite file.\nFILE is fully verified first, and you are asked to confirm what will be replaced. An older\nschema is migrated to the latest. The restore is atomic, even if interrupted.\nSQLite: the node must be stopped, and the old file is kept beside the new one.\nPostgreSQL: the old contents are backed up first, in the same transaction.",
        [
            ("novacron database restore /mnt/backup/node1.ncb", "asks for confirmation"),
            ("novacron database restore node1.ncb --yes --json", ""),
        ],
    )
    restore.add_argument("file", metavar="FILE", help="backup file")
    restore.add_argument("--yes", action="store_true", help="skip confirmation")
    restore.add_argument(
        "--force",
        action="store_true",
        help="PostgreSQL: restore even while nodes are registered as running",
    )
    _add_database_overwrite_options(restore)

    copy = add_action(
        actions,
        "copy",
        "Copy the database from SQLite to PostgreSQL",
        "Copy a node's SQLite database to the configured PostgreSQL database in one transaction, and\nverify row counts and checksums. The SQLite file is not modified. The copy is owned by the\ncluster instead of a single node. Stop the node, copy, set database.engine to postgresql, and\nstart the node.",
        [
            (
                "novacron database copy --from sqlite:/var/lib/novacron/database/novacron.db --to postgresql",
                "copy a file to the configured server",
            ),
            ("novacron database copy --from sqlite: --to postgresql", "copy this node's own file"),
        ],
    )
    copy.add_argument(
        "--from",
        dest="source",
        metavar="sqlite:PATH",
        required=True,
        help="SQLite file to copy (default PATH: this node's)",
    )
    copy.add_argument(
        "--to", choices=("postgresql",), required=True, help="copy to database.postgresql's server"
    )
    copy.add_argument(
        "--force",
        action="store_true",
        help="replace existing data, even while nodes are using either database",
    )
    _add_database_overwrite_options(copy)


def _add_database_overwrite_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--adopt",
        action="store_true",
        help="accept data from another node or cluster, or replace another's database",
    )
    parser.add_argument(
        "--discard",
        action="store_true",
        help="PostgreSQL: do not back up the replaced data, for example because it is corrupt",
    )


def _run_database_action(args: argparse.Namespace) -> int:
    # Imported lazily: other commands build this parser too, and need no database code.
    from novacron.cli.database.actions import ACTIONS

    return ACTIONS[args.action](args)
