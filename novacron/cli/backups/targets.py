"""``novacron backup target``: the repositories that hold backups."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, cast

from novacron.cli.calls import Call, Columns, Start, quote_segment
from novacron.cli.client import NodeClient
from novacron.cli.cluster_wide import format_warnings
from novacron.cli.command import CONNECTED_NODE, Command, Group
from novacron.cli.options import DRY_RUN, TASK, Option, argument, option
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import parse_name, read_secret

if TYPE_CHECKING:
    from novacron import responses

_FILE_OPTIONS = {
    "password": "the password that encrypts the backups; - for standard input",
    "s3_secret_key": "the S3 secret access key",
    "s3_ca": "the S3 server's CA certificate (default: the system's)",
    "ssh_key": "a private key without passphrase, for sftp",
    "ssh_known_hosts": "the sftp server's host key, as ssh-keyscan prints it",
}
ADD_HINT = "an administrator can add one with `novacron backup target add`"


def target_option(name: str) -> Option:
    return option(f"{name} TARGET", "backup target (default: the only one)", dest="target")


def target_names(client: NodeClient, args: argparse.Namespace) -> list[str]:
    """Return the target that the command names, or else all."""
    if args.target is not None:
        return [args.target]
    listing: responses.BackupTargetList = client.get("backup-targets")
    return [one["name"] for one in listing["targets"]]


def chosen_target(client: NodeClient, args: argparse.Namespace) -> str:
    names = target_names(client, args)
    if not names:
        raise ArgumentError("the cluster has no backup target", remedy=ADD_HINT)
    if len(names) > 1:
        flag = "--to" if args.action in ("create", "schedule") else "--from"
        raise ArgumentError(
            "the cluster has several backup targets",
            remedy=f"pass {flag} with one of: {', '.join(names)}",
        )
    return names[0]


def target_path(name: str) -> str:
    return f"backup-targets/{quote_segment(name)}"


def _new_target(args: argparse.Namespace) -> dict[str, str]:
    given = {name: value for name, value in vars(args).items() if value is not None}
    request = {name: read_secret(given[name]) for name in _FILE_OPTIONS if name in given}
    if "\n" in request["password"]:
        # restic itself would read a file with CRLF as another password.
        raise ArgumentError("the password file has several lines", remedy="keep only the password")
    plain = ("name", "location", "s3_access_key_id", "s3_region")
    return request | {name: given[name].strip() for name in plain if name in given}


def _format_added(args: argparse.Namespace, added: responses.AddedBackupTarget) -> str:
    kind = "a new" if added["created"] else "the existing"
    text = f"added {cell(added['name'])}, {kind} repository at {cell(added['location'])}"
    advice = "\nkeep a copy of its password outside the cluster" if added["created"] else ""
    return text + advice + format_warnings(added)


def _format_removed(args: argparse.Namespace, removed: responses.Deleted) -> str:
    return f"removed {cell(removed['deleted'])}; its backups stay"


def _format_pruned(args: argparse.Namespace, task: responses.Task) -> str:
    free_bytes = cast("responses.PruneResult", task["result"])["free_bytes"]
    free = "" if free_bytes is None else f"; {format_size(free_bytes)} are free"
    return f"pruned {cell(task['subject'])}{free}"


def _format_locks(args: argparse.Namespace, task: responses.Task) -> str:
    result = cast("responses.UnlockResult", task["result"])
    lines = [f"removed the lock of {one['holder']}" for one in result["removed"]]
    for one in result["kept"]:
        lines.append(f"kept the lock of {one['holder']}")
        lines.append(f"  {one['remedy'] or 'it is still running'}")
    return "\n".join(map(cell, lines)) or f"{cell(task['subject'])} has no locks"


def _file_option(field: str) -> Option:
    syntax = f"--{field.replace('_', '-')}-file FILE"
    return option(syntax, _FILE_OPTIONS[field], dest=field, required=field == "password")


_TARGET = argument("NAME", "the target's name")

COMMANDS = [
    Group(
        "target - Add, list, remove, prune and unlock backup targets",
        "A backup target is a restic repository that every node reaches.",
        {"novacron backup target list": ""},
        Command(
            "add - Add a backup target",
            "Add a target, and create its repository if there is none. Adding it again updates its secrets.\nKeep a copy of the password outside the cluster: without it nothing can be restored.",
            {"novacron backup target add vault /mnt/backup --password-file vault.password": ""},
            Call("POST /backup-targets", _format_added, _new_target),
            argument("NAME", "the target's name", type=parse_name),
            argument(
                "LOCATION",
                "/PATH, s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH or sftp://USER@HOST:PORT//PATH",
            ),
            *map(_file_option, _FILE_OPTIONS),
            option("--s3-access-key-id ID", "the id of the S3 access key"),
            option("--s3-region REGION", "the bucket's region"),
        ),
        Command(
            "list - List backup targets",
            "List the cluster's backup targets.",
            {"novacron backup target list": ""},
            Call(
                "GET /backup-targets",
                Columns("targets", "name location", empty=f"no backup targets; {ADD_HINT}"),
            ),
        ),
        Command(
            "remove - Remove a backup target",
            "Remove a target and its password from the cluster. Its backups stay in the repository.",
            {"novacron backup target remove vault": ""},
            Call("DELETE /backup-targets/{name}", _format_removed),
            _TARGET,
            DRY_RUN,
        ),
        Command(
            "prune - Free unused space in a backup target",
            "Free the data that no backup needs, such as that of a backup that filled the target.\nEvery backup stays.",
            {"novacron backup target prune vault": ""},
            Start("POST /backup-targets/{name}/prune", _format_pruned, lambda args: {}),
            _TARGET,
        ),
        Command(
            "unlock - Show and remove the locks of a backup target",
            "Remove the locks of restic processes that have ended, and name the holders of the others.\nRemoving the lock of a host that is still pruning can destroy backups.",
            {
                "novacron backup target unlock vault": "who holds a lock",
                "novacron backup target unlock vault --host node-c": "node-c is off for certain",
            },
            Start(
                "POST /backup-targets/{name}/unlock",
                _format_locks,
                lambda args: {"host": args.lock_host},
            ),
            _TARGET,
            TASK,
            option(
                "--host HOST",
                "also remove the locks of this host, which must be off or run no restic",
                dest="lock_host",
            ),
        ),
        reach=CONNECTED_NODE,
    )
]
