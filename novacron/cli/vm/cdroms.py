"""``novacron vm cdrom``: change the ISOs in a VM's CD-ROM drives."""

from __future__ import annotations

import argparse
import os

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_shared_options,
    add_task_options,
    quote_segment,
)
from novacron.cli.output.tables import cell
from novacron.cli.storage.upload import resolve_image
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import TaskRunner


def register(actions: Subparsers) -> None:
    """Add the ``vm cdrom`` actions to the parser."""
    cdrom = add_group(
        actions,
        "cdrom",
        "Insert and eject a VM's ISOs",
        "Change the ISOs of a running or stopped VM. `novacron vm show` lists its drives.",
        [("novacron vm cdrom insert desk tools.iso", "")],
    )
    insert = add_node_action(
        cdrom,
        "insert",
        change_iso,
        "Insert an ISO",
        "Insert an ISO in place of the current one. A stopped VM that lacks the drive gets it.",
        [("novacron vm cdrom insert desk virtio-win.iso --drive cdrom2", "")],
    )
    eject = add_node_action(
        cdrom,
        "eject",
        change_iso,
        "Eject an ISO",
        "Eject an ISO, even if the guest has locked the tray. The empty drive stays.",
        [("novacron vm cdrom eject desk", "")],
    )
    for parser in (insert, eject):
        parser.add_argument("name", metavar="NAME", help="VM name")
        parser.add_argument(
            "--drive", default="cdrom", metavar="DRIVE", help="cdrom (default), or cdrom2 to cdrom4"
        )
        add_task_options(parser)
    insert.add_argument("iso", metavar="FILE|IMAGE", help="a local file or an imported image")
    eject.set_defaults(iso=None)
    add_shared_options(cdrom)


def change_iso(args: argparse.Namespace) -> int:
    path = f"vms/{quote_segment(args.name)}/cdroms/{quote_segment(args.drive)}"
    state = "is empty" if args.iso is None else f"holds {args.iso}"
    with TaskRunner(args) as runner:
        pool = None
        if args.iso and os.path.exists(os.path.expanduser(args.iso)):
            pool = runner.client.get(f"vms/{quote_segment(args.name)}").get("pool")
        body = {"iso": args.iso and resolve_image(runner, args.iso, "iso", pool)}
        return runner.run(
            [lambda client: client.post(path, body)],
            lambda task: cell(f"drive {args.drive} of {task['subject']} {state}"),
        )
