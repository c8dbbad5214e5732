"""``novacron trash``: manage disks displaced by restores, rollbacks and fail-overs."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Start, quote_segment
from novacron.cli.client import NodeClient, client_for
from novacron.cli.cluster_wide import missing_notes, warn_missing_nodes
from novacron.cli.command import Command, Group
from novacron.cli.current_project import shortener, typed_name
from novacron.cli.options import DRY_RUN, TASK, argument, flag, option
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_note, print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import (
    EXIT_FAILED,
    SHORT_ID_LENGTH,
    StartTask,
    TaskRunner,
    with_notes,
)
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import parse_full_name

if TYPE_CHECKING:
    from novacron import responses

_OPTIONAL_COLUMNS = ("kind", "contents", "used", "node", "expires")


def list_trash_entries(args: argparse.Namespace) -> int:
    client = client_for(args)
    response = _fetch_trash_entries(client, args)
    short = shortener(client, [one["vm"] or "" for one in response["entries"]])
    has_deleters = any(one.get("deleted_by") for one in response["entries"])
    rows = [
        [
            one["id"][:SHORT_ID_LENGTH],
            one["vm"] and short(one["vm"]),
            one["node"],
            one["kind"],
            one["reason"],
            ", ".join(one["disks"] or one["files"]),
            None if one["used_bytes"] is None else format_size(one["used_bytes"]),
            format_time(one["created_at"]),
            format_time(one["expires_at"]),
            *([one.get("deleted_by")] if has_deleters else []),
        ]
        for one in response["entries"]
    ]
    heads = ["id", "vm", "node", "kind", "reason", "contents", "used", "displaced", "expires"]
    heads += ["deleted_by"] if has_deleters else []
    lines = [
        table(heads, rows, optional=_OPTIONAL_COLUMNS) if rows else "no entries in the trash",
        *missing_notes(response, "trash entries"),
    ]
    return print_result(args, response, "\n".join(lines))


def _fetch_trash_entries(client: NodeClient, args: argparse.Namespace) -> responses.TrashList:
    response: responses.TrashList = client.get("trash" if args.at_node else "cluster/trash")
    if args.vm is not None:
        name = typed_name(client, args.vm, [one["vm"] or "" for one in response["entries"]])
        response["entries"] = [
            one
            for one in response["entries"]
            if one["vm"] and (one["vm"].lower() == name or one["vm_id"] == args.vm.strip().lower())
        ]
    return response


def _format_restored(args: argparse.Namespace, task: responses.Task) -> str:
    result = task["result"]
    if "files" in result:
        return f"restored to pool {cell(result['pool'])}: {cell(', '.join(result['files']))}"
    vm = cell(result["name"])
    if "disk" in result and result.get("trash"):
        return with_notes(f"restored the earlier root disk of {vm}", task)
    if "disk" in result:
        return f"reattached disk {cell(result['disk'])} to {vm}"
    if "firmware" in result:
        return with_notes(f"restored the earlier firmware of {vm}", task)
    if "removed_disks" in result:
        return with_notes(f"restored the earlier disks of {vm}", task)
    line = f"restored as the new VM {vm}; start it with `novacron vm start {vm}`"
    return with_notes(line, task)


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
        if not ids:
            print_note(args, "no entries in the trash")
        status = runner.run(
            [trash_purge_request(entry) for entry in ids],
            lambda task: with_notes(f"purged an entry of {cell(task['subject'])}", task),
            several=True,
        )
    return status or (EXIT_FAILED if missing else 0)


COMMANDS = [
    Group(
        "trash - List, restore and purge removed or replaced disks",
        "The trash holds disks displaced by a restore, rollback, fail-over or disk removal. Entries are\nkept for orchestration.trash_retention (default: 7 days).",
        {"novacron trash list": "list the entries and their expiry"},
        Command(
            "list - List trash entries",
            "List the entries of all nodes, or of the one given with --node. The entry of a deleted VM says\nwho deleted it, and under DISPLACED when.",
            {"novacron trash list --vm web": "the entries of one VM"},
            list_trash_entries,
            option("--vm VM", "the entries of the VM with this name or id"),
            watch="task",
        ),
        Command(
            "restore - Restore a trash entry",
            "Restore a trash entry. A saved state replaces the VM's disks, which move to the trash; a running\nVM is restarted. A single disk is reattached. An entry of a deleted VM becomes a new, stopped VM\nwith all its settings, or a copy of it if the original may still exist.",
            {
                "novacron trash restore 3f2a9c1e": "undo a restore of the wrong snapshot",
                "novacron trash restore 8a0b5056 --name db": "undo the deletion of db",
            },
            Start(
                "POST /trash/{entry}/restore",
                _format_restored,
                lambda args: {"name": args.name} if args.name else {},
            ),
            argument("ENTRY", "trash entry id or id prefix"),
            option("--name NAME", "name for the restored VM or disk", type=parse_full_name),
            DRY_RUN,
        ),
        Command(
            "purge - Delete trash entries permanently",
            "Delete trash entries permanently and free their space.",
            {"novacron trash purge --vm web": "all entries of one VM"},
            purge_trash_entries,
            argument("ENTRY", "trash entry ids", dest="entries", nargs="*"),
            flag("--all", "purge every entry that `trash list` shows"),
            option("--vm VM", "the entries of the VM with this name or id"),
            TASK,
            DRY_RUN,
        ),
        default="list",
    )
]
