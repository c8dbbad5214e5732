"""``novacron vm delete``. It never asks: a script that is started from a terminal would hang."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Start
from novacron.cli.command import Command
from novacron.cli.options import DRY_RUN, TASK, flag
from novacron.cli.output.tables import cell
from novacron.cli.vm.arguments import VMS

if TYPE_CHECKING:
    from novacron import responses


def _query(args: argparse.Namespace) -> dict[str, object]:
    return {"force": "true" if args.force else "false", "trash": "true" if args.trash else None}


def _format_deleted(args: argparse.Namespace, task: responses.Task) -> str:
    how = "" if args.trash else " permanently (without --trash)"
    return f"{cell(task['subject'])} was deleted{how}"


DELETE = Command(
    "delete - Delete VMs, permanently unless --trash is given",
    "Delete VMs with their disks and snapshots. That is permanent, and the command does not ask.\nWith --trash, `novacron trash restore` brings a VM back. Deleting a running VM requires --force.",
    {
        "novacron vm delete web --trash": "as the web page does",
        "novacron vm delete web": "permanently",
    },
    Start("DELETE /vms/{names}", _format_deleted, query=_query, notes=True),
    VMS,
    TASK,
    flag("-f --force", "delete even a running VM"),
    flag("--trash", "keep the disks in the trash", newer=True),
    DRY_RUN,
)
