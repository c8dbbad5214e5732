"""``novacron vm cdrom``: change the ISOs in a VM's CD-ROM drives."""

from __future__ import annotations

import argparse

from novacron.cli.calls import quote_segment
from novacron.cli.command import Command, Group
from novacron.cli.options import DRY_RUN, TASK, argument, defaults, option
from novacron.cli.output.tables import cell
from novacron.cli.storage.upload import is_local_file, resolve_image
from novacron.cli.task_progress import TaskRunner
from novacron.cli.vm.arguments import VM, fetch_vm
from novacron.parsing.project_names import DEFAULT_PROJECT, relative_name


def change_iso(args: argparse.Namespace) -> int:
    path = f"vms/{quote_segment(args.name)}/cdroms/{quote_segment(args.drive)}"
    state = "is empty" if args.iso is None else f"holds {args.iso}"
    with TaskRunner(args) as runner:
        pool, name = None, args.name
        if args.iso and is_local_file(args.iso):
            vm = fetch_vm(runner.client, args.name)
            pool = next((disk["pool"] for disk in vm["disks"] if disk["kind"] != "cdrom"), None)
            # An id does not say which project the file belongs in.
            name = relative_name(runner.client.project or DEFAULT_PROJECT, vm["name"])
        body = {"iso": args.iso and resolve_image(runner, args.iso, "iso", pool, name)}
        return runner.run(
            [lambda client: client.post(path, body)],
            lambda task: cell(f"drive {args.drive} of {task['subject']} {state}"),
        )


_DRIVE = option("--drive DRIVE", "cdrom (default), or cdrom2 to cdrom4", default="cdrom")

COMMANDS = [
    Group(
        "cdrom - Insert and eject a VM's ISOs",
        "Change the ISOs of a running or stopped VM. `novacron vm show` lists its drives.",
        {"novacron vm cdrom insert desk tools.iso": ""},
        Command(
            "insert - Insert an ISO",
            "Insert an ISO in place of the current one. A stopped VM that lacks the drive gets it.",
            {"novacron vm cdrom insert desk virtio-win.iso --drive cdrom2": ""},
            change_iso,
            VM,
            _DRIVE,
            TASK,
            argument("FILE|IMAGE", "a local file or an imported image", dest="iso"),
            DRY_RUN,
        ),
        Command(
            "eject - Eject an ISO",
            "Eject an ISO, even if the guest has locked the tray. The empty drive stays.",
            {"novacron vm cdrom eject desk": ""},
            change_iso,
            VM,
            _DRIVE,
            TASK,
            defaults(iso=None),
            DRY_RUN,
        ),
    )
]
