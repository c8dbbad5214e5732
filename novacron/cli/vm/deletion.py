"""``novacron vm delete``. Scripts rely on its being permanent, so it asks a person first."""

from __future__ import annotations

import argparse
import sys
from typing import TYPE_CHECKING

from novacron.cli.calls import Start
from novacron.cli.command import Command
from novacron.cli.options import DRY_RUN, TASK, flag
from novacron.cli.output.result import can_ask, confirmed, is_silent
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import VMS

if TYPE_CHECKING:
    from novacron import responses


def _query(args: argparse.Namespace) -> dict[str, object]:
    return {"force": "true" if args.force else "false", "trash": "true" if args.trash else None}


def _format_deleted(args: argparse.Namespace, task: responses.Task) -> str:
    how = "" if args.trash else " permanently (without --trash)"
    return f"{cell(task['subject'])} was deleted{how}"


def _is_at_terminal(args: argparse.Namespace) -> bool:
    # A script that reads or logs the output may have a terminal as its input.
    return can_ask(args) and sys.stdout.isatty()


class _Delete(Start):
    def __call__(self, args: argparse.Namespace) -> int:
        is_decided = args.trash or args.yes or args.dry_run or is_silent(args)
        if not is_decided and _is_at_terminal(args):
            names = cell(", ".join(args.names))
            if not confirmed(
                "Without --trash, the disks and snapshots cannot be brought back.\n"
                f"Delete {names} permanently?"
            ):
                raise ArgumentError(
                    f"did not delete {names}",
                    remedy="add --trash to keep the disks in the trash, or confirm with --yes",
                )
        return super().__call__(args)


DELETE = Command(
    "delete - Delete VMs, permanently unless --trash is given",
    "Delete VMs with their disks and snapshots. That is permanent, so at a terminal the command asks first.\nWith --trash, `novacron trash restore` brings a VM back. Deleting a running VM requires --force.",
    {
        "novacron vm delete web --trash": "as the web page does",
        "novacron vm delete web --yes": "permanently",
    },
    _Delete("DELETE /vms/{names}", _format_deleted, query=_query, notes=True),
    VMS,
    TASK,
    flag("-f --force", "delete even a running VM"),
    flag("--trash", "keep the disks in the trash", newer=True),
    flag("--yes", "do not ask", newer=True),
    DRY_RUN,
)
