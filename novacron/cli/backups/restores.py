"""``novacron backup restore``, ``verify``, ``attach`` and ``detach``."""

from __future__ import annotations

import argparse
from collections.abc import Callable

from novacron.cli.actions import (
    add_client_options,
    add_node_action,
    add_task_options,
    quote_segment,
)
from novacron.cli.backups.commands import describe_backup
from novacron.cli.backups.targets import add_target_option, chosen_target, target_path
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import Task, TaskRunner, with_notes
from novacron.cli.times import parse_time
from novacron.cli.vm.arguments import parse_name
from novacron.text import parse_duration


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
            ("novacron backup restore --all --from vault", "on an empty cluster"),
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
            "--pool", metavar="POOL", help="pool for the disks (default: the former one)"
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
        "--all", action="store_true", help="restore every VM that is missing, with its networks"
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
            lambda task: with_notes(describe(task), task),
        )


def restore_backup(args: argparse.Namespace) -> int:
    if args.all == (args.source is not None):
        raise ArgumentError(
            "no clear selection of what to restore", remedy="name a VM, or pass --all"
        )
    if args.all and (args.name or args.replace or args.at_node):
        raise ArgumentError("--all cannot be combined with --name, --replace or --node")
    if args.live and (args.all or args.replace):
        raise ArgumentError("--live restores one new VM", remedy="leave out --all and --replace")
    if args.replace and args.pool:
        raise ArgumentError("--replace keeps the VM's pools", remedy="leave out --pool")

    def describe(task: Task) -> str:
        result = task["result"]
        if args.all:
            restored, existing = (
                cell(", ".join(result[key]) or "none") for key in ("restored", "existing")
            )
            return f"restored, and stopped: {restored}\nskipped, because they exist: {existing}"
        if args.replace:
            return f"replaced the disks of {cell(result['name'])} with {describe_backup(task)}"
        name = cell(result["vm"]["name"])
        if args.live:
            verb = "restored" if result["vm"]["state"] == "stopped" else "started"
            progress = f"its disks are being copied: see `novacron vm show {name}`"
            return f"{verb} {name} from {describe_backup(task)}\n{progress}"
        return f"restored {describe_backup(task)}; start it with `novacron vm start {name}`"

    if args.replace:
        return _run_task(args, "backups/restore", describe, args.name or args.source)
    route = "restore-all" if args.all else "restore"
    return _run_task(args, route, describe, name=args.name, pool=args.pool, live=args.live or None)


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
