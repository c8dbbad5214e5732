"""``novacron backup status``: whether everything is backed up."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from typing import TYPE_CHECKING

from novacron.cli.backups.targets import ADD_HINT
from novacron.cli.calls import quote_segment
from novacron.cli.client import WRITE_TIMEOUT_SECONDS, client_for
from novacron.cli.command import Command
from novacron.cli.current_project import shortener
from novacron.cli.options import QUIET, argument, flag
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.task_progress import EXIT_FAILED, SHORT_ID_LENGTH
from novacron.cli.times import format_time

if TYPE_CHECKING:
    from novacron import responses

_VM_HEADS = ("vm", "state", "target", "last good backup", "last verification", "schedules")


def run(args: argparse.Namespace) -> int:
    query = f"?source={quote_segment(args.source)}" if args.source else ""
    client = client_for(args)
    status: responses.BackupOverview = client.get(
        f"backup-status{query}", timeout_seconds=WRITE_TIMEOUT_SECONDS
    )
    short = shortener(client, [vm["name"] for vm in status["vms"]])
    vms = [vm | {"name": short(vm["name"])} for vm in status["vms"]]
    print_result(args, status, as_text(status | {"vms": vms}))
    passed = status["ok"] if args.check else all(one["reachable"] for one in status["targets"])
    return 0 if passed else EXIT_FAILED


def as_text(status: responses.BackupOverview) -> str:
    vms, targets = status["vms"], status["targets"]
    rows = [row for vm in vms for row in _vm_rows(vm)]
    notes = [f"{vm['name']}: {text}" for vm in vms for text in vm["problems"]] + status["problems"]
    notes += [
        f"backup target {one['name']} is slow, so its list of backups is partly from the node's cache"
        for one in targets
        if one["cached"]
    ]
    for paused, text in ((False, "no schedule covers"), (True, "only a paused schedule covers")):
        uncovered = (vm for vm in vms if not vm["schedules"])
        if names := [vm["name"] for vm in uncovered if bool(vm["paused_schedules"]) == paused]:
            notes.append(f"{text} {', '.join(names)}")
    notes += [
        f"{vm['name']} has gone to site {vm['site']}, and gets no backups by "
        f"{', '.join(vm['schedules'])}; see `novacron backup status` there"
        for vm in status.get("away", ())
    ]
    if vms:
        notes.append(f"VMs that are ok: {sum(vm['state'] == 'ok' for vm in vms)} of {len(vms)}")
    parts = [
        table(_VM_HEADS, rows, optional=("schedules",)) if rows else "no VMs",
        table(("target", "free", "backups", "location"), [*map(_target_row, targets)])
        if targets
        else f"no backup targets; {ADD_HINT}",
        "\n".join(map(cell, notes)),
    ]
    return "\n\n".join(filter(None, parts))


def _vm_rows(vm: responses.VmBackupState) -> Iterator[list[object]]:
    schedules = [*vm["schedules"], *(f"{name} (paused)" for name in vm["paused_schedules"])]
    for one in vm["targets"]:
        yield [vm["name"], vm["state"], one["target"], *_last(one), schedules]
    if not vm["targets"]:
        yield [vm["name"], vm["state"], None, "none", "never", schedules]


def _last(held: responses.VmInBackupTarget) -> tuple[str, str]:
    if not held["reachable"]:
        return "unknown", "unknown"
    backup, read = held["last_good_backup"], held["last_verification"]
    gone = " (backup gone)" if read and read["backup_gone"] else ""
    return (
        f"{format_time(backup['created_at'])} {backup['id'][:SHORT_ID_LENGTH]}"
        if backup
        else "none",
        f"{format_time(read['verified_at'])} {read['outcome']}{gone}" if read else "never",
    )


def _target_row(target: responses.CheckedBackupTarget) -> list[object]:
    free = "unknown" if target["free_bytes"] is None else format_size(target["free_bytes"])
    shown = free if target["reachable"] else "unreachable"
    return [target["name"], shown, target["backups"], target["location"]]


COMMANDS = [
    Command(
        "status - Show whether everything is backed up",
        "Show each VM's last good backup and last verification, the VMs that no schedule covers, and each\ntarget's free space. The backups are listed from the targets at this moment.",
        {"novacron backup status": "", "novacron backup status db --check --quiet": "for a script"},
        run,
        argument("VM", "only this VM, by name or id", dest="source", nargs="?"),
        flag("--check", "exit with 1 unless all is ok"),
        QUIET,
        exit_codes={"1": "failure, a target is unreachable, or with --check something is not ok"},
    )
]
