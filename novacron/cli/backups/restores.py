"""``novacron backup restore``, ``verify``, ``attach`` and ``detach``."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable

from novacron.cli.actions import (
    add_client_options,
    add_node_action,
    add_task_options,
    quote_segment,
)
from novacron.cli.backups.cluster_restores import format_cluster_restore
from novacron.cli.backups.commands import describe_backup
from novacron.cli.backups.targets import add_target_option, chosen_target, target_path
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import Task, TaskRunner, start_hint, with_notes
from novacron.cli.times import parse_time
from novacron.cli.vm.arguments import parse_name
from novacron.parsing.text import parse_duration


def register(actions: Subparsers) -> None:
    restore = add_node_action(
        actions,
        "restore",
        restore_backup,
        "Restore a VM from a backup",
        "Restore a backup as a new, stopped VM. An existing VM is changed only with --replace.",
        [
            ("novacron backup restore web --at yesterday --name web-2", "a copy"),
            ("novacron backup restore web --live", "start it at once, and copy afterwards"),
            ("novacron backup restore web --replace", "its current disks go to the trash"),
            ("novacron backup restore --all --dry-run", "the plan for an empty cluster"),
            ("novacron backup restore --all --skip-deleted", "the cluster as it last was"),
        ],
    )
    verify = add_node_action(
        actions,
        "verify",
        verify_backup,
        "Check that backups can be restored",
        "Read and check one backup. Without a VM, check the whole target; backups wait meanwhile.",
        [("novacron backup verify web --boot", "boot its latest backup")],
    )
    attach = add_node_action(
        actions,
        "attach",
        attach_backup,
        "Attach a backup's disk to a VM, to copy single files",
        "Attach a backup's disk read-only to a running VM, until it is detached or the VM stops. The guest\nreads it from the target. Meanwhile the VM cannot migrate.",
        [("novacron backup attach web --disk data --to rescue", "")],
    )
    for parser in (restore, verify, attach):
        parser.add_argument(
            "source",
            nargs=None if parser is attach else "?",
            metavar="VM",
            help="the name of the VM that was backed up, or a backup's id",
        )
        add_target_option(parser, "--from")
        parser.add_argument(
            "--at",
            type=parse_time,
            metavar="TIME",
            help="the last backup up to then: 2026-01-31 08:00, 3d",
        )
    for parser in (restore, verify):
        parser.add_argument(
            "--pool", metavar="POOL", help="pool for the disks (default: their former ones)"
        )
    restore.add_argument(
        "--name", type=parse_name, metavar="NAME", help="the VM to create or replace"
    )
    restore.add_argument(
        "--live", action="store_true", help="start the VM at once, and copy its disks while it runs"
    )
    restore.add_argument(
        "--replace",
        action="store_true",
        help="replace the disks of the existing VM, and restart it",
    )
    restore.add_argument(
        "--all",
        action="store_true",
        help="restore every missing VM, network and schedule, over all nodes",
    )
    restore.add_argument(
        "--skip-deleted",
        action="store_true",
        help="with --all: leave out the VMs that had been deleted",
    )
    restore.add_argument(
        "--cluster",
        type=_parse_cluster,
        metavar="ID",
        help="with --all: only this one of the clusters that share the target",
    )
    restore.add_argument(
        "--dry-run", action="store_true", help="with --all: show the plan, and change nothing"
    )
    verify.add_argument(
        "--boot",
        action="store_true",
        help="boot a throw-away VM without network until its agent answers",
    )
    verify.add_argument(
        "--timeout", type=_parse_timeout, metavar="TIME", help="time for the boot (default: 10m)"
    )
    attach.add_argument("--disk", metavar="DISK", help="the backup's disk (default: the first)")
    attach.add_argument(
        "--to", dest="vm", metavar="VM", help="the VM that gets it (default: the same)"
    )
    detach = add_node_action(
        actions,
        "detach",
        detach_backup,
        "Detach a backup's disk",
        "Detach a backup's disk from a VM. Unmount it in the guest first.",
        [("novacron backup detach rescue", "")],
    )
    detach.add_argument("vm", metavar="VM", help="VM name or id")
    for parser in (restore, verify, attach, detach):
        add_task_options(parser)
        add_client_options(parser)


def _parse_timeout(text: str) -> float:
    if seconds := float(text) if text.isdecimal() else parse_duration(text.strip().lower()):
        return seconds
    raise argparse.ArgumentTypeError(f"invalid duration {text!r}: use 90s or 10m")


def _parse_cluster(text: str) -> str:
    if re.fullmatch(r"[0-9a-f]{4,64}", id := text.strip().lower()):
        return id
    raise argparse.ArgumentTypeError(
        f"invalid cluster id {text!r}: copy it from the output of --dry-run"
    )


def _run_task(
    args: argparse.Namespace,
    route: str,
    describe: Callable[[Task], str],
    vm: str = "",
    **fields: object,
) -> int:
    """Start a task at *route* of the target, or of the VM *vm*."""
    with TaskRunner(args) as runner:
        target = chosen_target(runner.client, args)
        path = f"vms/{quote_segment(vm)}" if vm else target_path(target)
        fields |= {"source": args.source, "at": args.at, "target": target if vm else None}
        request = {name: value for name, value in fields.items() if value is not None}
        return runner.run(
            [lambda client: client.post(f"{path}/{route}", request)],
            lambda task: (
                describe(task) if "notes" in task["result"] else with_notes(describe(task), task)
            ),
        )


def restore_backup(args: argparse.Namespace) -> int:
    if args.all == (args.source is not None):
        raise ArgumentError(
            "no clear selection of what to restore", remedy="name a VM, or pass --all"
        )
    if args.all and (args.name or args.replace or args.at_node):
        raise ArgumentError("--all cannot be combined with --name, --replace or --node")
    if args.live and (args.all or args.replace):
        instead = (
            "name one VM in place of --all" if args.all else "use --name NEW in place of --replace"
        )
        raise ArgumentError("--live restores one new VM", remedy=instead)
    if not args.all and (args.skip_deleted or args.cluster or args.dry_run):
        raise ArgumentError("--skip-deleted, --cluster and --dry-run need --all")
    if args.replace and args.pool:
        raise ArgumentError("--replace keeps the VM's pools", remedy="leave out --pool")

    def describe(task: Task) -> str:
        result = task["result"]
        if args.all:
            return format_cluster_restore(result)
        if args.replace:
            return f"replaced the disks of {cell(result['name'])} with {describe_backup(task)}"
        name = cell(result["vm"]["name"])
        if args.live:
            return _describe_live_restore(name, task)
        return f"restored {describe_backup(task)}; {start_hint(name, task)}"

    if args.replace:
        return _run_task(args, "backups/restore", describe, args.name or args.source)
    if args.all:
        # Only what is given, so that a node of an earlier release accepts the rest.
        options = {
            key: getattr(args, key) or None for key in ("skip_deleted", "cluster", "dry_run")
        }
        return _run_task(args, "restore-all", describe, "", pool=args.pool, **options)
    return _run_task(
        args, "restore", describe, name=args.name, pool=args.pool, live=args.live or None
    )


def _describe_live_restore(name: str, task: Task) -> str:
    progress = f"its disks are being copied; `novacron vm show {name}` shows the progress"
    if task["result"]["vm"]["state"] == "stopped":
        return f"restored {describe_backup(task)}; {start_hint(name, task)}\n{progress}"
    return f"started {name} from {describe_backup(task)}\n{progress}"


def verify_backup(args: argparse.Namespace) -> int:
    def describe(task: Task) -> str:
        result = task["result"]
        if "backups" in result:
            return f"all data in {cell(task['subject'])} is intact; backups: {result['backups']}"
        booted = f"; its guest agent answered after {result['boot_seconds']} s" if args.boot else ""
        return f"{describe_backup(task)} is intact{booted}"

    return _run_task(
        args, "verify", describe, boot=args.boot, pool=args.pool, timeout_seconds=args.timeout
    )


def attach_backup(args: argparse.Namespace) -> int:
    def describe(task: Task) -> str:
        device = cell(f"/dev/disk/by-id/virtio-{task['result']['serial']}")
        return f"attached {describe_backup(task)} to {cell(task['subject'])} as {device}"

    return _run_task(args, "attached-backup", describe, args.vm or args.source, disk=args.disk)


def detach_backup(args: argparse.Namespace) -> int:
    path = f"vms/{quote_segment(args.vm)}/attached-backup"
    with TaskRunner(args) as runner:
        return runner.run(
            [lambda client: client.delete(path)],
            lambda task: f"{cell(task['subject'])} has no backup attached now",
        )
