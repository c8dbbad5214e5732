"""``novacron backup create``, ``list`` and ``delete``."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from novacron.cli.backups.targets import chosen_target, target_names, target_option, target_path
from novacron.cli.calls import quote_segment
from novacron.cli.client import WRITE_TIMEOUT_SECONDS, NodeClient, client_for
from novacron.cli.client_errors import NodeBusyError
from novacron.cli.cluster_wide import warn
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.current_project import Shorten, shortener
from novacron.cli.options import DRY_RUN, TASK, argument, flag, option
from novacron.cli.output.failure import print_error
from novacron.cli.output.manual_pages import see_lines
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.task_progress import EXIT_FAILED, SHORT_ID_LENGTH, TaskRunner, with_notes
from novacron.cli.times import format_time
from novacron.errors import ApiError
from novacron.vm.errors import ListingIncompleteError

if TYPE_CHECKING:
    from novacron import responses

T = TypeVar("T")


def describe_backup(task: responses.Task) -> str:
    """Name the backup in a task's result."""
    backup = cast("responses.BackupResult", task["result"])["backup"]
    at = format_time(backup["created_at"], precise=True)
    whose = f"another VM named {backup['vm']}" if backup.get("namesake") else backup["vm"]
    return cell(f"backup {backup['id'][:SHORT_ID_LENGTH]} of {whose} ({at})")


def create_backups(args: argparse.Namespace) -> int:
    def describe(task: responses.Task) -> str:
        result = cast("responses.BackupCreationResult", task["result"])
        read, new = format_size(result["read_bytes"]), format_size(result["backup"]["stored_bytes"])
        notes = [
            cell(f"{disk} was read in full: {why}") for disk, why in result["full_reads"].items()
        ]
        lines = [f"created {describe_backup(task)}: {read} read, {new} new", *notes]
        return with_notes("\n".join(lines), task)

    def start(vm: str, client: NodeClient) -> Any:
        return client.post(f"vms/{quote_segment(vm)}/backups", request)

    with TaskRunner(args) as runner:
        request = {"target": chosen_target(runner.client, args), "full": args.full}
        return runner.run([partial(start, vm) for vm in args.vms], describe, several=True)


def list_backups(args: argparse.Namespace) -> int:
    client, backups, namesakes, status = client_for(args), [], 0, 0
    query = f"?source={quote_segment(args.source)}" if args.source else ""
    names = target_names(client, args)
    for name in names:
        try:
            path = f"{target_path(name)}/backups{query}"
            listing: responses.VmBackupList = with_whole_listing(
                partial(client.get, path, timeout_seconds=WRITE_TIMEOUT_SECONDS)
            )
            backups += listing["backups"]
            namesakes += listing.get("namesakes", 0)
            for warning in listing.get("warnings", ()):
                lines = [f"novacron: warning: {name}: {cell(warning)}", *see_lines(warning)]
                warn("\n".join(lines))
        except ApiError as error:
            if len(names) == 1:
                raise
            print_error(error)
            status = EXIT_FAILED
    backups.sort(key=lambda one: one["created_at"])
    heads = ("id", "vm", "created", "target", "kind", "frozen", "new data", "schedule")
    short = shortener(client, [one["vm"] for one in backups])
    text = table(heads, [_row(one, short) for one in backups]) if backups else "no backups found"
    if namesakes:
        text += f"\nleft out: {namesakes} of another VM named {cell(args.source)}; `novacron backup list` shows all"
    return print_result(args, {"backups": backups, "namesakes": namesakes}, text) or status


def with_whole_listing(call: Callable[[], T]) -> T:
    """Ask again for as long as the node gets further with a large target."""
    while True:
        try:
            return call()
        except NodeBusyError as error:
            if error.node_code != ListingIncompleteError.code:
                raise


def _row(backup: responses.VmBackup, short: Shorten) -> list[object]:
    kind = "incremental" if backup["incremental"] else "full"
    marks = " (another VM)" if backup.get("namesake") else ""
    marks += " (no project)" if backup.get("project", "") is None else ""
    return [
        backup["id"][:SHORT_ID_LENGTH],
        short(backup["vm"]) + marks,
        format_time(backup["created_at"], precise=True),
        backup["target"],
        kind if backup["complete"] else "damaged",
        backup["frozen"],
        format_size(backup["stored_bytes"]),
        backup["schedule"],
    ]


def delete_backups(args: argparse.Namespace) -> int:
    def start(id: str, client: NodeClient) -> Any:
        return client.delete(f"{target}/backups/{quote_segment(id)}")

    with TaskRunner(args) as runner:
        target = target_path(chosen_target(runner.client, args))
        starts = [partial(start, id) for id in args.backups]
        return runner.run(starts, lambda task: f"deleted {describe_backup(task)}", several=True)


COMMANDS = [
    Command(
        "create - Back up VMs now",
        "Back up running or stopped VMs. With a guest agent, file systems are frozen for an instant,\nunless the VM has --no-freeze-backups.",
        {"novacron backup create web db --to vault": ""},
        create_backups,
        argument("VM", "VM name or id", dest="vms", nargs="+"),
        target_option("--to"),
        flag("--full", "read all data, not only the changes"),
        TASK,
    ),
    Command(
        "list - List backups",
        "List backups, oldest first, including those of deleted VMs.",
        {"novacron backup list web": "the backups of one VM"},
        list_backups,
        argument("VM", "VM name or id", dest="source", nargs="?"),
        option("--from TARGET", "only this backup target", dest="target"),
    ),
    Command(
        "delete - Delete backups",
        "Delete backups permanently. Data that other backups need stays. An operator can only if the project\nallows delete-backups, and never those of an administrator's schedule.",
        {"novacron backup delete 3f2a9c1e --from vault": ""},
        delete_backups,
        argument("ID", "backup id", dest="backups", nargs="+"),
        target_option("--from"),
        TASK,
        DRY_RUN,
        reach=CONNECTED_NODE,
    ),
]
