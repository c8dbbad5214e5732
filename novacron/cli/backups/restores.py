"""``novacron backup restore``, ``verify``, ``attach`` and ``detach``."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from novacron.cli.backups.cluster_restores import format_cluster_restore
from novacron.cli.backups.commands import describe_backup
from novacron.cli.backups.targets import chosen_target, target_option, target_path
from novacron.cli.calls import Start, quote_segment
from novacron.cli.command import Command
from novacron.cli.options import TASK, argument, flag, option, together
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner, start_hint, with_notes
from novacron.cli.times import parse_time
from novacron.cli.vm.arguments import drop_unset, parse_full_name
from novacron.parsing.text import parse_duration

if TYPE_CHECKING:
    from novacron import responses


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
    describe: Callable[[responses.Task], str],
    vm: str = "",
    **fields: object,
) -> int:
    """Start a task at *route* of the target, or of the VM *vm*."""
    with TaskRunner(args) as runner:
        target = chosen_target(runner.client, args)
        path = f"vms/{quote_segment(vm)}" if vm else target_path(target)
        fields |= {"source": args.source, "at": args.at, "target": target if vm else None}
        return runner.run(
            [lambda client: client.post(f"{path}/{route}", drop_unset(fields))],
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
    if not args.all and (args.skip_deleted or args.cluster_id):
        raise ArgumentError("--skip-deleted and --cluster need --all")
    if args.replace and args.pool:
        raise ArgumentError("--replace keeps the VM's pools", remedy="leave out --pool")

    def describe(task: responses.Task) -> str:
        if args.all:
            return format_cluster_restore(cast("responses.RestoreAllResult", task["result"]))
        if args.replace:
            name = cell(cast("responses.BackupReplaceResult", task["result"])["name"])
            return f"replaced the disks of {name} with {describe_backup(task)}"
        return _describe_new_vm(task, live=args.live)

    if args.replace:
        return _run_task(args, "backups/restore", describe, args.name or args.source)
    if args.all:
        # Only what is given, so that a node of an earlier release accepts the rest.
        given = {
            "skip_deleted": args.skip_deleted,
            "cluster": args.cluster_id,
            "dry_run": args.dry_run,
        }
        options = {key: value or None for key, value in given.items()}
        return _run_task(args, "restore-all", describe, "", pool=args.pool, **options)
    return _run_task(
        args, "restore", describe, name=args.name, pool=args.pool, live=args.live or None
    )


def _describe_new_vm(task: responses.Task, *, live: bool) -> str:
    vm = cast("responses.NewVmResult", task["result"])["vm"]
    name = cell(vm["name"])
    line = f"restored {describe_backup(task)}; {start_hint(name, task)}"
    if live and vm["state"] != "stopped":
        line = f"started {name} from {describe_backup(task)}"
    progress = f"its disks are being copied; `novacron vm show {name}` shows the progress"
    return f"{line}\n{progress}" if live else line


def verify_backup(args: argparse.Namespace) -> int:
    def describe(task: responses.Task) -> str:
        result = cast("responses.VerificationResult", task["result"])
        if "backups" in result:
            return f"all data in {cell(task['subject'])} is intact; backups: {result['backups']}"
        booted = f"; its guest agent answered after {result['boot_seconds']} s" if args.boot else ""
        return f"{describe_backup(task)} is intact{booted}"

    return _run_task(
        args, "verify", describe, boot=args.boot, pool=args.pool, timeout_seconds=args.timeout
    )


def attach_backup(args: argparse.Namespace) -> int:
    def describe(task: responses.Task) -> str:
        serial = cast("responses.BackupAttachResult", task["result"])["serial"]
        device = cell(f"/dev/disk/by-id/virtio-{serial}")
        return f"attached {describe_backup(task)} to {cell(task['subject'])} as {device}"

    return _run_task(args, "attached-backup", describe, args.vm or args.source, disk=args.disk)


_SOURCE_HELP = "the name of the VM that was backed up, or a backup's id"
_FROM_AT = together(
    target_option("--from"),
    option("--at TIME", "the last backup up to then: 2026-01-31 08:00, 3d", type=parse_time),
)
_OPTIONAL_BACKUP = argument("VM", _SOURCE_HELP, dest="source", nargs="?")
_POOL = option("--pool POOL", "pool for the disks (default: their former ones)")

COMMANDS = [
    Command(
        "restore - Restore a VM from a backup",
        "Restore a backup as a new, stopped VM. An existing VM is changed only with --replace.",
        {
            "novacron backup restore web --at yesterday --name web-2": "a copy",
            "novacron backup restore web --live": "start it at once, and copy afterwards",
            "novacron backup restore web --replace": "its current disks go to the trash",
            "novacron backup restore --all --dry-run": "the plan for an empty cluster",
            "novacron backup restore --all --skip-deleted": "the cluster as it last was",
        },
        restore_backup,
        _OPTIONAL_BACKUP,
        _FROM_AT,
        _POOL,
        option("--name NAME", "the VM to create or replace", type=parse_full_name),
        flag("--live", "start the VM at once, and copy its disks while it runs"),
        flag("--replace", "replace the disks of the existing VM, and restart it"),
        flag("--all", "restore every missing VM, network and schedule, over all nodes"),
        flag("--skip-deleted", "with --all: leave out VMs deleted before the last backup"),
        option(
            "--cluster ID",
            "with --all: only this one of the clusters that share the target",
            type=_parse_cluster,
            dest="cluster_id",
        ),
        flag("--dry-run", "show the plan, and change nothing"),
        TASK,
    ),
    Command(
        "verify - Check that backups can be restored",
        "Read and check one backup. Without a VM, check the whole target; backups wait meanwhile.",
        {"novacron backup verify web --boot": "boot its latest backup"},
        verify_backup,
        _OPTIONAL_BACKUP,
        _FROM_AT,
        _POOL,
        flag("--boot", "boot a throw-away VM without network until its agent answers"),
        option("--timeout TIME", "time for the boot (default: 10m)", type=_parse_timeout),
        TASK,
    ),
    Command(
        "attach - Attach a backup's disk to a VM",
        "Attach a backup's disk read-only to a running VM, until it is detached or the VM stops. The guest\nreads it from the target. Meanwhile the VM cannot migrate. For single files, see `novacron backup files`.",
        {"novacron backup attach web --disk data --to rescue": ""},
        attach_backup,
        argument("VM", _SOURCE_HELP, dest="source"),
        _FROM_AT,
        option("--disk DISK", "the backup's disk (default: the first)"),
        option("--to VM", "the VM that gets it (default: the same)", dest="vm"),
        TASK,
    ),
    Command(
        "detach - Detach a backup's disk",
        "Detach a backup's disk from a VM. Unmount it in the guest first.",
        {"novacron backup detach rescue": ""},
        Start("DELETE /vms/{vm}/attached-backup", "{subject} has no backup attached now"),
        argument("VM", "VM name or id"),
    ),
]
