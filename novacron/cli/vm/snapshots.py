"""``novacron vm snapshot``, ``restore`` and ``snapshots``."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_node_action, add_task_options, part
from novacron.cli.client import NodeRefusedError, client_for
from novacron.cli.output.progress import size
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import Work, with_notes
from novacron.cli.times import clock
from novacron.cli.vm.arguments import name


def register(actions: Subparsers) -> None:
    snapshot = add_node_action(
        actions,
        "snapshot",
        take_snapshot,
        "keep a virtual machine as it is now",
        "Keep a virtual machine as it is now: its disks and, while it runs, its memory. The machine is\n"
        "paused for the moment that this takes.",
        [("novacron vm snapshot web before-upgrade", "go back with `novacron vm restore`")],
    )
    snapshot.add_argument("name", metavar="NAME", help="the machine")
    snapshot.add_argument("snapshot", type=name, metavar="SNAPSHOT", help="the snapshot's name")
    snapshot.add_argument(
        "--no-memory",
        action="store_true",
        help="only the disks, as after a power failure; quicker and smaller",
    )
    add_task_options(snapshot)

    restore = add_node_action(
        actions,
        "restore",
        restore_snapshot,
        "take a virtual machine back to a snapshot",
        "Take a virtual machine back to a snapshot. Later writes and disks go to the trash; other\n"
        "snapshots stay. With a snapshot of the memory it runs on from there.",
        [("novacron vm restore web before-upgrade", "as if nothing had happened")],
    )
    restore.add_argument("name", metavar="NAME", help="the machine")
    restore.add_argument("snapshot", metavar="SNAPSHOT", help="the snapshot's name")
    add_task_options(restore)

    listing = add_node_action(
        actions,
        "snapshots",
        list_snapshots,
        "list or delete the snapshots of a virtual machine",
        "List the snapshots of a virtual machine, or delete one.",
        [
            ("novacron vm snapshots web", "what there is, and how large"),
            ("novacron vm snapshots web --delete before-upgrade", "free its space"),
        ],
    )
    listing.add_argument("name", metavar="NAME", help="the machine")
    listing.add_argument("--delete", metavar="SNAPSHOT", help="delete this one")
    add_task_options(listing)


def take_snapshot(args: argparse.Namespace) -> int:
    body = {"name": args.snapshot, "memory": not args.no_memory}
    path = f"vms/{part(args.name)}/snapshots"
    with Work(args) as work:
        return work.carry_out(
            [lambda client: client.post(path, body)],
            lambda task: (
                f"kept as {args.snapshot}; `novacron vm restore {cell(task['subject'])} "
                f"{args.snapshot}` goes back to it"
            ),
        )


def restore_snapshot(args: argparse.Namespace) -> int:
    path = f"vms/{part(args.name)}/restore"
    with Work(args) as work:
        return work.carry_out(
            [lambda client: client.post(path, {"snapshot": args.snapshot})],
            lambda task: with_notes(
                f"{cell(task['subject'])} is as it was at {cell(args.snapshot)}", task
            ),
        )


def list_snapshots(args: argparse.Namespace) -> int:
    if args.delete and args.watch:
        raise NodeRefusedError("--delete and --watch do not go together", remedy="leave one out")
    if args.delete:
        path = f"vms/{part(args.name)}/snapshots/{part(args.delete)}"
        with Work(args) as work:
            return work.carry_out(
                [lambda client: client.delete(path)],
                lambda task: with_notes(
                    f"{cell(task['subject'])} has no snapshot {cell(args.delete)} any more", task
                ),
            )
    snapshots = client_for(args).get(f"vms/{part(args.name)}", "")["snapshots"]
    if args.json:
        print(as_json({"snapshots": snapshots}))
    elif not snapshots:
        print("no snapshots")
    else:
        rows = [
            [
                one["name"],
                clock(one["created_at"]),
                one["memory"],
                size(one["size_bytes"]),
                one["current"],
            ]
            for one in snapshots
        ]
        print(table(("name", "taken", "memory", "size", "current"), rows))
    return 0
