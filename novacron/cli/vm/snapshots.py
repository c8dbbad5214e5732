"""``novacron vm snapshot``, ``restore`` and ``snapshots``."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Start, quote_segment
from novacron.cli.client import NodeRefusedError, client_for
from novacron.cli.command import Command
from novacron.cli.dry_runs import is_agreed, plan_or_unknown
from novacron.cli.options import DRY_RUN, TASK, YES, argument, flag, option
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.stored import ArgumentError
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import VM, fetch_vm, parse_name

if TYPE_CHECKING:
    from novacron import responses


def restore(args: argparse.Namespace) -> int:
    route, done = "POST /vms/{name}/restore", "restored {subject} to snapshot {snapshot}"
    if args.discard:
        _confirm_discard(args)
        route, done = "POST /vms/{name}/revert", f"{done}, and discarded its former state"
    return Start(route, done, lambda args: {"snapshot": args.snapshot}, notes=True)(args)


def _confirm_discard(args: argparse.Namespace) -> None:
    question = (
        f"Restore {cell(args.name)} to {cell(args.snapshot)}, and permanently delete its present "
        "state, with any disks that were added since?"
    )
    path, body = f"vms/{quote_segment(args.name)}/revert", {"snapshot": args.snapshot}
    if not is_agreed(args, question, lambda: plan_or_unknown(client_for(args), "POST", path, body)):
        raise ArgumentError(
            f"{args.name} was not restored",
            remedy="a discarded state cannot be brought back; confirm with --yes",
        )


def list_or_delete_snapshots(args: argparse.Namespace) -> int:
    if args.delete and args.watch:
        raise NodeRefusedError("--delete and --watch cannot be combined", remedy="omit one of them")
    if args.delete:
        route = "DELETE /vms/{name}/snapshots/{delete}"
        return Start(route, "deleted snapshot {delete} of {subject}", notes=True)(args)
    snapshots = fetch_vm(client_for(args), args.name)["snapshots"]
    rows = [*map(_snapshot_row, snapshots)]
    text = table(("name", "taken", "memory", "size", "current"), rows) if rows else "no snapshots"
    return print_result(args, {"snapshots": snapshots}, text, despite_quiet=True)


def _snapshot_row(one: responses.SnapshotView) -> list[object]:
    taken, size = format_time(one["created_at"]), format_size(one["size_bytes"])
    return [one["name"], taken, one["memory"], size, one["current"]]


COMMANDS = [
    Command(
        "snapshot - Create a snapshot of a VM",
        "Create a snapshot of a VM's disks and, if it is running, its memory. The VM is paused while the last changes to its memory are saved, which takes long if it is large and busy.\nIn a pool whose snapshots take their full size, it warns if a restore would not fit.",
        {"novacron vm snapshot web before-upgrade": "revert with `novacron vm restore`"},
        Start(
            "POST /vms/{name}/snapshots",
            "created snapshot {snapshot}; restore it with `novacron vm restore {subject} {snapshot}`",
            lambda args: {"name": args.snapshot, "memory": not args.no_memory},
            notes=True,
        ),
        VM,
        argument("SNAPSHOT", "snapshot name", type=parse_name),
        flag(
            "--no-memory",
            "snapshot the disks only; faster and smaller, but only crash-consistent if no guest agent runs",
        ),
        DRY_RUN,
    ),
    Command(
        "restore - Restore a VM to a snapshot",
        "Restore a VM to a snapshot. Later writes and disks move to the trash; other snapshots are kept.\nIf the snapshot includes memory, the VM resumes from that point.",
        {
            "novacron vm restore web before-upgrade": "undo the upgrade",
            "novacron vm restore web before-upgrade --discard": "ask, and keep nothing in the trash",
        },
        restore,
        VM,
        argument("SNAPSHOT", "snapshot name"),
        flag(
            "--discard",
            "permanently delete later writes and disks; in an LVM pool, the restore then needs no room for another disk",
        ),
        YES,
        TASK,
        DRY_RUN,
    ),
    Command(
        "snapshots - List or delete a VM's snapshots",
        "List a VM's snapshots, or delete one.",
        {
            "novacron vm snapshots web": "list the snapshots and their sizes",
            "novacron vm snapshots web --delete before-upgrade": "free its space",
        },
        list_or_delete_snapshots,
        VM,
        option("--delete SNAPSHOT", "delete this snapshot"),
        TASK,
        DRY_RUN,
        watch="vm",
    ),
]
