"""``novacron backup target``: the repositories that hold backups."""

from __future__ import annotations

import argparse

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_shared_options,
    add_task_options,
    quote_segment,
)
from novacron.cli.client import NodeClient, client_for
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, print_result, table
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import Task, TaskRunner
from novacron.cli.vm.arguments import parse_name, read_secret

_FILE_OPTIONS = {
    "password": "the password that encrypts the backups; - for standard input",
    "s3_secret_key": "the S3 secret access key",
    "s3_ca": "the S3 server's CA certificate (default: the system's)",
    "ssh_key": "a private key without passphrase, for sftp",
    "ssh_known_hosts": "the sftp server's host key, as ssh-keyscan prints it",
}
ADD_HINT = "add one with `novacron backup target add`"


def register(actions: Subparsers) -> None:
    target = add_group(
        actions,
        "target",
        "Add, list, remove, prune and unlock backup targets",
        "A backup target is a restic repository that every node reaches.",
        [("novacron backup target list", "")],
    )
    add = add_node_action(
        target,
        "add",
        add_target,
        "Add a backup target",
        "Add a target, and create its repository if there is none. Adding it again updates its secrets.\nKeep a copy of the password outside the cluster: without it nothing can be restored.",
        [("novacron backup target add vault /mnt/backup --password-file vault.password", "")],
    )
    add.add_argument("name", type=parse_name, metavar="NAME", help="the target's name")
    add.add_argument(
        "location", metavar="LOCATION", help="/PATH, s3:https://HOST/BUCKET or sftp:USER@HOST:/PATH"
    )
    for field, text in _FILE_OPTIONS.items():
        flag = f"--{field.replace('_', '-')}-file"
        add.add_argument(flag, dest=field, required=field == "password", metavar="FILE", help=text)
    add.add_argument("--s3-access-key-id", metavar="ID", help="the id of the S3 access key")
    add.add_argument("--s3-region", metavar="REGION", help="the bucket's region")
    add_node_action(
        target,
        "list",
        list_targets,
        "List backup targets",
        "List the cluster's backup targets.",
        [("novacron backup target list", "")],
    )
    add_node_action(
        target,
        "remove",
        remove_target,
        "Remove a backup target",
        "Remove a target and its password from the cluster. Its backups stay in the repository.",
        [("novacron backup target remove vault", "")],
    ).add_argument("name", metavar="NAME", help="the target's name")
    prune = add_node_action(
        target,
        "prune",
        prune_target,
        "Free unused space in a backup target",
        "Free the data that no backup needs, such as that of a backup that filled the target.\nEvery backup stays.",
        [("novacron backup target prune vault", "")],
    )
    unlock = add_node_action(
        target,
        "unlock",
        unlock_target,
        "Show and remove the locks of a backup target",
        "Remove the locks of restic processes that have ended, and name the holders of the others.\nRemoving the lock of a host that is still pruning can destroy backups.",
        [
            ("novacron backup target unlock vault", "who holds a lock"),
            ("novacron backup target unlock vault --host node-c", "node-c is off for certain"),
        ],
    )
    for parser in (prune, unlock):
        parser.add_argument("name", metavar="NAME", help="the target's name")
        add_task_options(parser)
    unlock.add_argument(
        "--host",
        dest="lock_host",
        metavar="HOST",
        help="also remove the locks of this host, which must be off or run no restic",
    )
    add_shared_options(target, forwardable=False)


def add_target_option(parser: argparse.ArgumentParser, flag: str) -> None:
    parser.add_argument(
        flag, dest="target", metavar="TARGET", help="backup target (default: the only one)"
    )


def target_names(client: NodeClient, args: argparse.Namespace) -> list[str]:
    """Return the target that the command names, or else all."""
    if args.target is not None:
        return [args.target]
    return [one["name"] for one in client.get("backup-targets")["targets"]]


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


def add_target(args: argparse.Namespace) -> int:
    given = {name: value for name, value in vars(args).items() if value is not None}
    request = {name: read_secret(given[name]) for name in _FILE_OPTIONS if name in given}
    if "\n" in request["password"]:
        # restic itself would read a file with CRLF as another password.
        raise ArgumentError("the password file has several lines", remedy="keep only the password")
    plain = ("name", "location", "s3_access_key_id", "s3_region")
    request |= {name: given[name].strip() for name in plain if name in given}
    added = client_for(args).post("backup-targets", request)
    kind = "a new" if added["created"] else "the existing"
    text = f"added {cell(added['name'])}, {kind} repository at {cell(added['location'])}"
    advice = "\nkeep a copy of its password outside the cluster" if added["created"] else ""
    return print_result(args, added, text + advice)


def list_targets(args: argparse.Namespace) -> int:
    response = client_for(args).get("backup-targets")
    rows = [[one["name"], one["location"]] for one in response["targets"]]
    text = table(("name", "location"), rows) if rows else f"no backup targets; {ADD_HINT}"
    return print_result(args, response, text)


def remove_target(args: argparse.Namespace) -> int:
    response = client_for(args).delete(target_path(args.name))
    return print_result(args, response, f"removed {cell(response['deleted'])}; its backups stay")


def prune_target(args: argparse.Namespace) -> int:
    def describe(task: Task) -> str:
        free_bytes = task["result"]["free_bytes"]
        free = "" if free_bytes is None else f"; {format_size(free_bytes)} are free"
        return f"pruned {cell(task['subject'])}{free}"

    with TaskRunner(args) as runner:
        return runner.run(
            [lambda client: client.post(f"{target_path(args.name)}/prune", {})], describe
        )


def unlock_target(args: argparse.Namespace) -> int:
    def describe(task: Task) -> str:
        result = task["result"]
        lines = [f"removed the lock of {one['holder']}" for one in result["removed"]]
        for one in result["kept"]:
            lines.append(f"kept the lock of {one['holder']}")
            lines.append(f"  {one['remedy'] or 'it is still running'}")
        return "\n".join(map(cell, lines)) or f"{cell(task['subject'])} has no locks"

    path, request = f"{target_path(args.name)}/unlock", {"host": args.lock_host}
    with TaskRunner(args) as runner:
        return runner.run([lambda client: client.post(path, request)], describe)
