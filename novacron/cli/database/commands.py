"""Arguments and help of ``novacron database``; ``actions`` implements the subcommands."""

from __future__ import annotations

import argparse

from novacron.cli.command import DATA_DIRECTORY, Command, Group
from novacron.cli.options import YES, argument, flag, option, together

_OVERWRITE = together(
    flag("--adopt", "accept data from another node or cluster, or replace another's database"),
    flag(
        "--discard",
        "PostgreSQL: do not back up the replaced data, for example because it is corrupt",
    ),
)


def _run_database_action(args: argparse.Namespace) -> int:
    from novacron.cli.database.actions import ACTIONS

    return ACTIONS[args.action](args)


COMMANDS = [
    Group(
        "database - Check, migrate, back up and restore the database",
        "Maintain the node's database directly: its SQLite file, or the server that database.engine\nselects. Unless stated otherwise, the node may be running or stopped. Changes are recorded\nin the audit log.",
        {
            "novacron database status": "check that the database is usable",
            "novacron database backup": "create a consistent online backup",
            "novacron database restore BACKUP": "",
        },
        Command(
            "status - Show the database status",
            "Show the engine, location, schema version, owner, size, row counts, pending migrations and\nlatest backups; for a server also its version, role and connection encryption. Read-only.",
            {
                "novacron database status": "",
                "novacron database status --json | jq -r .state": "for scripts",
            },
            _run_database_action,
            exit_codes={
                "0": "usable, and the schema is up to date",
                "1": "not usable; the reason is printed",
                "3": "migrations are pending, or there is no database yet; the next boot handles both",
            },
        ),
        Command(
            "migrate - Migrate the schema to the latest version",
            "Run the pending migrations, as the next boot would. With SQLite, the node must be stopped, and\nthe file is first copied to database/backups/. With PostgreSQL, one process migrates while\nthe others wait.",
            {
                "novacron database migrate --dry-run": "",
                "novacron database migrate": "migrate now instead of at the next boot",
            },
            _run_database_action,
            flag("--dry-run", "only list pending migrations"),
            exit_codes={
                "0": "the schema is up to date",
                "3": "with --dry-run: migrations are pending",
            },
        ),
        Command(
            "verify - Check the database or a backup for corruption",
            "Check the database's pages (PostgreSQL: its indexes, if the amcheck extension is installed),\nschema, foreign keys and owner. With BACKUP, check every row and the checksum of that file\ninstead. Read-only.",
            {
                "novacron database verify": "full check, including indexes",
                "novacron database verify /mnt/backup/node1.ncb": "check a backup",
            },
            _run_database_action,
            argument("BACKUP", "backup file, or copy of a SQLite file", nargs="?"),
            flag("--quick", "do not verify database indexes"),
            exit_codes={"0": "no problems found", "1": "problems were found and listed"},
        ),
        Command(
            "backup - Back up the database while the node is running",
            "Write a consistent snapshot of the database to one compressed file with mode 0600. Nodes keep\nrunning. The backup can be restored to either engine, with this or a later schema version. It\nis written atomically and never overwrites a file. Store it on a different disk. It contains\nno secrets, certificates or audit log: also copy DATA_DIR/secrets and DATA_DIR/pki.",
            {
                "novacron database backup": "to a timestamped file in database/backups/",
                "novacron database backup /mnt/backup/node1-$(date +%F).ncb": "to another disk",
            },
            _run_database_action,
            argument("FILE", "backup file to create", nargs="?"),
        ),
        Command(
            "restore - Restore the database from a backup",
            "Replace the database with FILE: a backup of either engine, or a copy of a node's SQLite file.\nFILE is fully verified first, and you are asked to confirm what will be replaced. An older\nschema is migrated to the latest. The restore is atomic, even if interrupted.\nSQLite: the node must be stopped, and the old file is kept beside the new one.\nPostgreSQL: the old contents are backed up first, in the same transaction.",
            {
                "novacron database restore /mnt/backup/node1.ncb": "asks for confirmation",
                "novacron database restore node1.ncb --yes --json": "",
            },
            _run_database_action,
            argument("FILE", "backup file"),
            YES,
            flag("--force", "PostgreSQL: restore even while nodes are registered as running"),
            _OVERWRITE,
        ),
        Command(
            "copy - Copy the database from SQLite to PostgreSQL",
            "Copy a node's SQLite database to the configured PostgreSQL database in one transaction, and\nverify row counts and checksums. The SQLite file is not modified. The copy is owned by the\ncluster instead of a single node. Stop the node, copy, set database.engine to postgresql, and\nstart the node.",
            {
                "novacron database copy --from sqlite:/var/lib/novacron/database/novacron.db --to postgresql": "copy a file to the configured server",
                "novacron database copy --from sqlite: --to postgresql": "copy this node's own file",
            },
            _run_database_action,
            option(
                "--from sqlite:PATH",
                "SQLite file to copy (default PATH: this node's)",
                dest="source",
                required=True,
            ),
            option(
                "--to",
                "copy to database.postgresql's server",
                choices=("postgresql",),
                required=True,
            ),
            flag("--force", "replace existing data, even while nodes are using either database"),
            _OVERWRITE,
        ),
        reach=DATA_DIRECTORY,
        files={
            "DATA_DIR/database/novacron.db": "the database, unless database.path is set",
            "DATA_DIR/database/backups/*.ncb": "backups created without a file name",
            "DATA_DIR/database/backups/*.db": "copies taken before a schema migration",
            "DATA_DIR/database/novacron.db.replaced.*": "the database that a restore replaced; remove it when no longer needed",
        },
    )
]
