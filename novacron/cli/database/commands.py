"""The arguments and help of ``novacron database``; ``database_actions`` does the work."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.manual import Formatter, manual
from novacron.cli.stored import NoNodeError, StoredNode, Subparsers, add_action

if TYPE_CHECKING:
    from novacron.units import NodeId

_FILES = {
    "DATA_DIR/database/novacron.db": "the database, unless database.path says otherwise",
    "DATA_DIR/database/backups/*.ncb": "backups that were given no name",
    "DATA_DIR/database/backups/*.db": "copies made before a migration",
    "DATA_DIR/database/novacron.db.replaced.*": "what a restoration replaced; remove it when sure",
}


def register(subparsers: Subparsers) -> None:
    """Add ``database`` and its actions."""

    parser = subparsers.add_parser(
        "database",
        help="check, migrate, back up and restore the database",
        description="Look after the node's database from outside of the node: its file, or the\n"
        "server that database.engine names. Works whether the node runs or not, where not said\n"
        "otherwise. What changes something is in the audit log.",
        formatter_class=Formatter,
        epilog=manual(
            examples=[
                ("novacron database status", "is it usable, and is anything to be done?"),
                ("novacron database backup", "a consistent backup while the node runs"),
                ("novacron database verify BACKUP", "is this backup whole?"),
                ("novacron database restore BACKUP", "put it back"),
            ],
            files=_FILES,
        ),
    )
    parser.set_defaults(run=_run)
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)

    add_action(
        actions,
        "status",
        "show what the database is and how it is",
        "Show engine, place, version of the schema, owner, size, rows, pending migrations and the\n"
        "last backups; of a server also its version, its role and this connection's encryption.\n"
        "Changes nothing.",
        [
            ("novacron database status", "for people"),
            ("novacron database status --json | jq -r .state", "for scripts"),
        ],
        {
            "0": "usable, its schema is the newest",
            "1": "not usable; it says why",
            "3": "migrations are pending, or there is no database yet; the next boot does it",
        },
    )

    migrate = add_action(
        actions,
        "migrate",
        "bring the schema to the newest version",
        "Run the pending migrations, as the next boot would. Copies a SQLite file to\n"
        "database/backups/ first; the node must be stopped. On PostgreSQL one process migrates at\n"
        "a time, and the others wait for it.",
        [
            ("novacron database migrate --dry-run", "what would be run"),
            ("novacron database migrate", "run it now, and not at the next boot"),
        ],
        {"0": "the schema is the newest", "3": "with --dry-run: migrations are pending"},
    )
    migrate.add_argument("--dry-run", action="store_true", help="only say what would be run")

    verify = add_action(
        actions,
        "verify",
        "look for damage, in the database or in a backup",
        "Check the database: its pages (PostgreSQL: its indexes, where the extension amcheck is\n"
        "installed), its schema against the code's, references between tables, and whose it is.\n"
        "With BACKUP, check that file instead: every row of it, and its checksum. Changes nothing.",
        [
            ("novacron database verify", "the database, every index against its table"),
            ("novacron database verify --quick", "the same without the indexes' content"),
            ("novacron database verify /mnt/backup/node1.ncb", "a backup, before it is needed"),
        ],
        {"0": "nothing is wrong", "1": "something is; it is listed"},
    )
    verify.add_argument(
        "backup", metavar="BACKUP", nargs="?", help="a backup or a copy of the file"
    )
    verify.add_argument("--quick", action="store_true", help="do not read the indexes' content")

    _register_copies(actions)


def _register_copies(actions: Subparsers) -> None:
    backup = add_action(
        actions,
        "backup",
        "write a backup while the node runs",
        "Write everything in the database, as it is at one moment, to one compressed file with\n"
        "mode 0600. Nodes go on working. The file fits both engines, and this version of the\n"
        "schema or a later one. It is there whole or not at all, and never replaces another. Keep\n"
        "it where the database's disk is not. Secrets, certificates and the audit log are not in\n"
        "it: copy DATA_DIR/secrets and DATA_DIR/pki as well.",
        [
            ("novacron database backup", "to database/backups/, with the time in its name"),
            ("novacron database backup /mnt/backup/node1-$(date +%F).ncb", "to another disk"),
        ],
    )
    backup.add_argument("file", metavar="FILE", nargs="?", help="a file that does not exist")

    restore = add_action(
        actions,
        "restore",
        "replace the database by a backup",
        "Replace everything in the database by what is in FILE: a backup of either engine, or a\n"
        "copy of a node's SQLite file. FILE is checked to its end before anything is touched. What\n"
        "will be replaced is said, and asked about. An older schema is migrated to the newest.\n"
        "Interrupted at any moment, the database is as it was, or restored, and nothing between.\n"
        "A SQLite file that is replaced is kept beside the new one; the node must be stopped.\n"
        "What is replaced on PostgreSQL is written to a backup first, in the same transaction.",
        [
            ("novacron database restore /mnt/backup/node1.ncb", "after looking at what it says"),
            ("novacron database restore node1.ncb --yes --json", "for scripts"),
        ],
    )
    restore.add_argument("file", metavar="FILE", help="the backup")
    restore.add_argument("--yes", action="store_true", help="do not ask before replacing something")
    restore.add_argument(
        "--force",
        action="store_true",
        help="PostgreSQL: also while nodes are registered as running on it",
    )
    _add_replacing(restore)

    copy = add_action(
        actions,
        "copy",
        "go over from SQLite to PostgreSQL",
        "Copy everything in a node's SQLite file to the PostgreSQL database that the configuration\n"
        "names, in one transaction, read it back there, and compare counts and checksums. The file\n"
        "is only read, and stays. The copy belongs to this node's cluster and no longer to a node.\n"
        "Stop the node before, copy, set database.engine to postgresql, and start it.",
        [
            (
                "novacron database copy --from sqlite:/var/lib/novacron/database/novacron.db "
                "--to postgresql",
                "this node's database, to the configured server",
            ),
            (
                "novacron database copy --from sqlite: --to postgresql",
                "the same, from where this node keeps it",
            ),
        ],
    )
    copy.add_argument(
        "--from",
        dest="source",
        metavar="sqlite:PATH",
        required=True,
        help="the file; without PATH this node's",
    )
    copy.add_argument(
        "--to", choices=("postgresql",), required=True, help="the database.postgresql configured"
    )
    copy.add_argument(
        "--force",
        action="store_true",
        help="replace what is there, and do not mind nodes that run on either",
    )
    _add_replacing(copy)


def _add_replacing(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--adopt",
        action="store_true",
        help="take another node's or cluster's data as this one's, or replace its database",
    )
    parser.add_argument(
        "--discard",
        action="store_true",
        help="PostgreSQL: write no backup of what is replaced, for instance because it is damaged",
    )


def _run(args: argparse.Namespace) -> int:
    # Late: every other command builds this parser, and needs no database code.
    from novacron.cli.database.actions import ACTIONS

    return ACTIONS[args.action](args)


def node_id_of(node: StoredNode) -> NodeId:
    """Which node's data directory it is.

    Raises:
      NoNodeError: its identity cannot be read.
    """

    from novacron.environment.identity import decode_identity

    path = node.directory.identity
    try:
        return decode_identity(path.read_bytes())
    except OSError as error:
        why = error.strerror or type(error).__name__
    except ValueError as error:
        why = str(error)
    raise NoNodeError(
        f"cannot read which node this is from {path}",
        why=why,
        remedy="start the node once, or bring back its identity.json",
        key="system.data_dir",
    )
