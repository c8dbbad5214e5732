"""``novacron trash``: what restores, rollbacks and fail-overs have displaced."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_shared_options,
    add_task_options,
    part,
)
from novacron.cli.client import NodeClient, client_for
from novacron.cli.cluster_wide import missing_notes, warn_of_missing
from novacron.cli.output.progress import size
from novacron.cli.output.tables import cell, print_answer, table
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import FAILED, SHORT_ID, Start, Task, Work, with_notes
from novacron.cli.times import clock
from novacron.cli.vm.arguments import name


def register(subparsers: Subparsers) -> None:
    """Add ``trash`` and its actions."""
    actions = add_group(
        subparsers,
        "trash",
        "disks that a restore, rollback or fail-over displaced",
        "What a restore, a rollback, a fail-over or the removal of a disk has displaced. An entry is\n"
        "kept for orchestration.trash_retention, by default 7 days.",
        [("novacron trash list", "what can be brought back, and until when")],
    )
    listing = add_node_action(
        actions,
        "list",
        list_entries,
        "list the entries of the trash",
        "List the entries of all nodes, or of the one given with --node.",
        [("novacron trash list --vm web", "the entries of one VM")],
    )
    restore = add_node_action(
        actions,
        "restore",
        restore_entry,
        "bring an entry back",
        "Bring an entry back. A state replaces the VM's disks, which go to the trash in turn; a running\n"
        "VM is restarted. A disk is attached again. An entry whose VM is gone becomes a new, stopped VM.",
        [("novacron trash restore 3f2a9c1e", "undo a restore of the wrong snapshot")],
    )
    restore.add_argument("entry", metavar="ENTRY", help="its id, or the first characters of it")
    restore.add_argument("--name", type=name, metavar="NAME", help="of the new VM, or of the disk")
    purge = add_node_action(
        actions,
        "purge",
        purge_entries,
        "delete entries for good",
        "Delete entries for good, and free their space.",
        [("novacron trash purge --vm web", "all entries of one VM")],
    )
    purge.add_argument("entries", nargs="*", metavar="ENTRY", help="their ids")
    purge.add_argument("--all", action="store_true", help="every entry that `trash list` shows")
    for parser in (listing, purge):
        parser.add_argument("--vm", metavar="VM", help="the entries of the VM with this name or id")
    add_task_options(restore)
    add_task_options(purge)
    add_shared_options(actions)


def list_entries(args: argparse.Namespace) -> int:
    answer = _read(client_for(args), args)
    rows = [
        [
            one["id"][:SHORT_ID],
            one["vm"],
            one["node"],
            one["kind"],
            one["reason"],
            ", ".join(one["disks"] or one["files"]),
            None if one["used_bytes"] is None else size(one["used_bytes"]),
            clock(one["created_at"]),
            clock(one["expires_at"]),
        ]
        for one in answer["entries"]
    ]
    heads = ("id", "vm", "node", "kind", "reason", "holds", "used", "displaced", "expires")
    lines = [table(heads, rows) if rows else "no entries", *missing_notes(answer, "trash entries")]
    return print_answer(args, answer, "\n".join(lines))


def _read(client: NodeClient, args: argparse.Namespace) -> Mapping[str, Any]:
    answer: dict[str, Any] = client.get("trash" if args.at_node else "cluster/trash")
    if args.vm is not None:
        vm = args.vm.strip().lower()
        answer["entries"] = [
            one
            for one in answer["entries"]
            if one["vm"] and vm in (one["vm"].lower(), one["vm_id"])
        ]
    return answer


def restore_entry(args: argparse.Namespace) -> int:
    def said(task: Task) -> str:
        result = task["result"]
        if "files" in result:
            return f"back in the pool {cell(result['pool'])}: {cell(', '.join(result['files']))}"
        vm = cell(result["name"])
        if "disk" in result:
            return f"{vm} has the disk {cell(result['disk'])} again"
        if "removed_disks" in result:
            return with_notes(f"{vm} has its earlier disks again", task)
        return f"restored as the new VM {vm}; `novacron vm start {vm}` starts it"

    path = f"trash/{part(args.entry)}/restore"
    body = {"name": args.name} if args.name else {}
    with Work(args) as work:
        return work.carry_out([lambda client: client.post(path, body)], said)


def purge_entries(args: argparse.Namespace) -> int:
    if sum((bool(args.entries), args.vm is not None, args.all)) != 1:
        raise ArgumentError(
            "cannot tell which entries to purge", remedy="give either their ids, or --vm, or --all"
        )

    def purge(entry: str) -> Start:
        return lambda client: client.delete(f"trash/{part(entry)}")

    with Work(args) as work:
        ids, missing = args.entries, False
        if not ids:
            answer = _read(work.client, args)
            warn_of_missing(answer, "trash entries")
            ids = [one["id"] for one in answer["entries"]]
            missing = bool(answer.get("missing_nodes"))
        if not ids and not args.json and not args.quiet:
            print("no entries")
        status = work.carry_out(
            [purge(entry) for entry in ids],
            lambda task: with_notes(f"purged an entry of {cell(task['subject'])}", task),
            several=True,
        )
    return status or (FAILED if missing else 0)
