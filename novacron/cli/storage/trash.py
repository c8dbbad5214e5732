"""``novacron trash``: manage disks displaced by restores, rollbacks and fail-overs."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_shared_options,
    add_task_options,
    quote_segment,
)
from novacron.cli.client import NodeClient, client_for
from novacron.cli.cluster_wide import missing_notes, warn_missing_nodes
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, print_result, table
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import (
    EXIT_FAILED,
    SHORT_ID_LENGTH,
    StartTask,
    Task,
    TaskRunner,
    with_notes,
)
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import parse_name


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron trash`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "trash",
        "List, restore and purge removed or replaced disks",
        "The trash holds disks displaced by a restore, rollback, fail-over or disk removal. Entries are\nkept for orchestration.trash_retention (default: 7 days).",
        [("novacron trash list", "list the entries and their expiry")],
    )
    listing = add_node_action(
        actions,
        "list",
        list_trash_entries,
        "List trash entries",
        "List the entries of all nodes, or of the one given with --node.",
        [("novacron trash list --vm web", "the entries of one VM")],
    )
    restore = add_node_action(
        actions,
        "restore",
        restore_trash_entry,
        "Restore a trash entry",
        "Restore a trash entry. A saved state replaces the VM's disks, which move to the trash; a running\nVM is restarted. A single disk is reattached. An entry of a deleted VM becomes a new, stopped VM.",
        [("novacron trash restore 3f2a9c1e", "undo a restore of the wrong snapshot")],
    )
    restore.add_argument("entry", metavar="ENTRY", help="trash entry id or id prefix")
    restore.add_argument(
        "--name", type=parse_name, metavar="NAME", help="name for the restored VM or disk"
    )
    purge = add_node_action(
        actions,
        "purge",
        purge_trash_entries,
        "Delete trash entries permanently",
        "Delete trash entries permanently and free their space.",
        [("novacron trash purge --vm web", "all entries of one VM")],
    )
    purge.add_argument("entries", nargs="*", metavar="ENTRY", help="trash entry ids")
    purge.add_argument(
        "--all", action="store_true", help="purge every entry that `trash list` shows"
    )
    for parser in (listing, purge):
        parser.add_argument("--vm", metavar="VM", help="the entries of the VM with this name or id")
    add_task_options(restore)
    add_task_options(purge)
    add_shared_options(actions)


def list_trash_entries(args: argparse.Namespace) -> int:
    response = _fetch_trash_entries(client_for(args), args)
    rows = [
        [
            one["id"][:SHORT_ID_LENGTH],
            one["vm"],
            one["node"],
            one["kind"],
            one["reason"],
            ", ".join(one["disks"] or one["files"]),
            None if one["used_bytes"] is None else format_size(one["used_bytes"]),
            format_time(one["created_at"]),
            format_time(one["expires_at"]),
        ]
        for one in response["entries"]
    ]
    heads = ("id", "vm", "node", "kind", "reason", "contents", "used", "displaced", "expires")
    lines = [
        table(heads, rows) if rows else "no entries in the trash",
        *missing_notes(response, "trash entries"),
    ]
    return print_result(args, response, "\n".join(lines))


def _fetch_trash_entries(client: NodeClient, args: argparse.Namespace) -> Mapping[str, Any]:
    response: dict[str, Any] = client.get("trash" if args.at_node else "cluster/trash")
    if args.vm is not None:
        vm = args.vm.strip().lower()
        response["entries"] = [
            one
            for one in response["entries"]
            if one["vm"] and vm in (one["vm"].lower(), one["vm_id"])
        ]
    return response


def restore_trash_entry(args: argparse.Namespace) -> int:
    def describe_restored_disks(task: Task) -> str:
        """Return the result line for a VM, disks or files restored from the trash."""
        result = task["result"]
        if "files" in result:
            return f"restored to pool {cell(result['pool'])}: {cell(', '.join(result['files']))}"
        vm = cell(result["name"])
        if "disk" in result:
            return f"reattached disk {cell(result['disk'])} to {vm}"
        if "firmware" in result:
            return with_notes(f"restored the earlier firmware of {vm}", task)
        if "removed_disks" in result:
            return with_notes(f"restored the earlier disks of {vm}", task)
        line = f"restored as the new VM {vm}; start it with `novacron vm start {vm}`"
        return with_notes(line, task)

    path = f"trash/{quote_segment(args.entry)}/restore"
    body = {"name": args.name} if args.name else {}
    with TaskRunner(args) as runner:
        return runner.run([lambda client: client.post(path, body)], describe_restored_disks)


def purge_trash_entries(args: argparse.Namespace) -> int:
    if sum((bool(args.entries), args.vm is not None, args.all)) != 1:
        raise ArgumentError(
            "no clear selection of entries to purge", remedy="give one of: entry ids, --vm, --all"
        )

    def trash_purge_request(entry: str) -> StartTask:
        """Return a function that asks a node to permanently delete the trash entry *entry*."""
        return lambda client: client.delete(f"trash/{quote_segment(entry)}")

    with TaskRunner(args) as runner:
        ids, missing = args.entries, False
        if not ids:
            response = _fetch_trash_entries(runner.client, args)
            warn_missing_nodes(response, "trash entries")
            ids = [one["id"] for one in response["entries"]]
            missing = bool(response.get("missing_nodes"))
        if not ids and not args.json and not args.quiet:
            print("no entries in the trash")
        status = runner.run(
            [trash_purge_request(entry) for entry in ids],
            lambda task: with_notes(f"purged an entry of {cell(task['subject'])}", task),
            several=True,
        )
    return status or (EXIT_FAILED if missing else 0)
