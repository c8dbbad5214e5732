"""``novacron vm snapshot``, ``restore`` and ``snapshots``."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_node_action, add_task_options, quote_segment
from novacron.cli.client import NodeRefusedError, client_for
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import TaskRunner, with_notes
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import parse_name


def register(actions: Subparsers) -> None:
    """Add the ``vm snapshot``, ``restore`` and ``snapshots`` actions to the parser."""
    snapshot = add_node_action(
        actions,
        "snapshot",
        take_vm_snapshot,
        "Create a snapshot of a VM",
        "Create a snapshot of a VM's disks and, if it is running, its memory. The VM is paused briefly.",
        [("novacron vm snapshot web before-upgrade", "revert with `novacron vm restore`")],
    )
    snapshot.add_argument("name", metavar="NAME", help="VM name")
    snapshot.add_argument("snapshot", type=parse_name, metavar="SNAPSHOT", help="snapshot name")
    snapshot.add_argument(
        "--no-memory",
        action="store_true",
        help="snapshot the disks only (crash-consistent); faster and smaller",
    )
    add_task_options(snapshot)

    restore = add_node_action(
        actions,
        "restore",
        restore_vm_snapshot,
        "Restore a VM to a snapshot",
        "Restore a VM to a snapshot. Later writes and disks move to the trash; other snapshots are kept.\nIf the snapshot includes memory, the VM resumes from that point.",
        [("novacron vm restore web before-upgrade", "undo the upgrade")],
    )
    restore.add_argument("name", metavar="NAME", help="VM name")
    restore.add_argument("snapshot", metavar="SNAPSHOT", help="snapshot name")
    add_task_options(restore)

    listing = add_node_action(
        actions,
        "snapshots",
        list_or_delete_snapshots,
        "List or delete a VM's snapshots",
        "List a VM's snapshots, or delete one.",
        [
            ("novacron vm snapshots web", "list the snapshots and their sizes"),
            ("novacron vm snapshots web --delete before-upgrade", "free its space"),
        ],
    )
    listing.add_argument("name", metavar="NAME", help="VM name")
    listing.add_argument("--delete", metavar="SNAPSHOT", help="delete this snapshot")
    add_task_options(listing)


def take_vm_snapshot(args: argparse.Namespace) -> int:
    body = {"name": args.snapshot, "memory": not args.no_memory}
    path = f"vms/{quote_segment(args.name)}/snapshots"
    with TaskRunner(args) as runner:
        return runner.run(
            [lambda client: client.post(path, body)],
            lambda task: (
                f"created snapshot {args.snapshot}; restore it with `novacron vm restore {cell(task['subject'])} {args.snapshot}`"
            ),
        )


def restore_vm_snapshot(args: argparse.Namespace) -> int:
    path = f"vms/{quote_segment(args.name)}/restore"
    with TaskRunner(args) as runner:
        return runner.run(
            [lambda client: client.post(path, {"snapshot": args.snapshot})],
            lambda task: with_notes(
                f"restored {cell(task['subject'])} to snapshot {cell(args.snapshot)}", task
            ),
        )


def list_or_delete_snapshots(args: argparse.Namespace) -> int:
    if args.delete and args.watch:
        raise NodeRefusedError("--delete and --watch cannot be combined", remedy="omit one of them")
    if args.delete:
        path = f"vms/{quote_segment(args.name)}/snapshots/{quote_segment(args.delete)}"
        with TaskRunner(args) as runner:
            return runner.run(
                [lambda client: client.delete(path)],
                lambda task: with_notes(
                    f"deleted snapshot {cell(args.delete)} of {cell(task['subject'])}", task
                ),
            )
    snapshots = client_for(args).get(f"vms/{quote_segment(args.name)}", "")["snapshots"]
    if args.json:
        print(as_json({"snapshots": snapshots}))
    elif not snapshots:
        print("no snapshots")
    else:
        rows = [
            [
                one["name"],
                format_time(one["created_at"]),
                one["memory"],
                format_size(one["size_bytes"]),
                one["current"],
            ]
            for one in snapshots
        ]
        print(table(("name", "taken", "memory", "size", "current"), rows))
    return 0
