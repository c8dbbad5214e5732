"""``novacron vm disk``: more disks, larger disks, fewer disks."""

from __future__ import annotations

import argparse
from typing import Any

from novacron.cli import sizes
from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_shared_options,
    add_task_options,
    part,
)
from novacron.cli.client import NodeClient, NodeRefusedError
from novacron.cli.output.progress import size
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import Work, with_notes
from novacron.cli.vm.arguments import name


def register(actions: Subparsers) -> None:
    disk = add_group(
        actions,
        "disk",
        "add, resize and remove disks",
        "Add, resize and remove disks of a virtual machine. `novacron vm show` lists them.",
        [
            ("novacron vm disk add web data 100G", "another disk"),
            ("novacron vm disk resize web root 40G", "a larger first disk"),
        ],
    )
    add = add_node_action(
        disk,
        "add",
        add_disk,
        "add an empty disk",
        "Add an empty disk. The guest sees its name as the serial number: /dev/disk/by-id/virtio-NAME.",
        [
            (
                "novacron vm disk add web data 100G",
                "100 GiB, of which none is used before it is written",
            )
        ],
    )
    _add_names(add, new=True)
    add.add_argument(
        "size", type=sizes.disk, metavar="SIZE", help=f"for example 100G; {sizes.HELP}"
    )
    add.add_argument(
        "--pool", metavar="POOL", help="where it lies (default: where the machine does)"
    )

    resize = add_node_action(
        disk,
        "resize",
        resize_disk,
        "make a disk larger",
        "Make a disk larger. The guest's file system grows by cloud-init at its next start, or by its\n"
        "own tools. A disk cannot shrink.",
        [
            ("novacron vm disk resize web root 40G", "to 40 GiB"),
            ("novacron vm disk resize web root +10G", "by 10 GiB"),
        ],
    )
    _add_names(resize, new=False)
    resize.add_argument(
        "size", type=_growth, metavar="SIZE", help="its new size, 40G, or how much more, +10G"
    )

    remove = add_node_action(
        disk,
        "remove",
        remove_disk,
        "remove a disk",
        "Remove a disk. Its content goes to the trash; `novacron trash purge` frees the space at once.",
        [("novacron vm disk remove web data", "`novacron trash restore` attaches it again")],
    )
    _add_names(remove, new=False)
    add_shared_options(disk)


def _add_names(parser: argparse.ArgumentParser, *, new: bool) -> None:
    parser.add_argument("name", metavar="NAME", help="the machine")
    if new:
        parser.add_argument("disk", type=name, metavar="DISK", help="the disk's name")
    else:
        parser.add_argument("disk", metavar="DISK", help="the disk's name; the first one is root")
    add_task_options(parser)


def _growth(text: str) -> tuple[bool, int]:
    """Whether it is added, and the bytes; for argparse."""
    typed = text.strip()
    return typed.startswith("+"), sizes.disk(typed.removeprefix("+"))


def add_disk(args: argparse.Namespace) -> int:
    body = {"name": args.disk, "size_bytes": args.size}
    if args.pool:
        body["pool"] = args.pool
    with Work(args) as work:
        return work.carry_out(
            [lambda client: client.post(f"vms/{part(args.name)}/disks", body)],
            lambda task: f"{cell(task['subject'])} has the disk {args.disk} of {size(args.size)}",
        )


def resize_disk(args: argparse.Namespace) -> int:
    more, wanted = args.size

    def start(client: NodeClient) -> Any:
        path = f"vms/{part(args.name)}/disks/{part(args.disk)}"
        if not more:
            return client.patch(path, {"size_bytes": wanted})
        try:
            return client.patch(path, {"grow_bytes": wanted})
        except NodeRefusedError as refusal:
            if "grow_bytes" not in str(refusal):
                raise
            # An older node takes only the new size.
            return client.patch(path, {"size_bytes": wanted + _size_now(client, args)})

    with Work(args) as work:
        return work.carry_out(
            [start], lambda task: f"{cell(args.disk)} of {cell(task['subject'])} is larger"
        )


def _size_now(client: NodeClient, args: argparse.Namespace) -> int:
    disks = client.get(f"vms/{part(args.name)}", "")["disks"]
    for disk in disks:
        if disk["name"] == args.disk:
            return int(disk["size_bytes"])
    names = ", ".join(str(disk["name"]) for disk in disks if disk["kind"] == "disk")
    raise ArgumentError(
        f"{args.name} has no disk {args.disk}",
        why=f"it has {names}" if names else "it has none",
        remedy="name one of those" if names else "add one with `novacron vm disk add`",
    )


def remove_disk(args: argparse.Namespace) -> int:
    path = f"vms/{part(args.name)}/disks/{part(args.disk)}"
    with Work(args) as work:
        return work.carry_out(
            [lambda client: client.delete(path)],
            lambda task: with_notes(
                f"{cell(task['subject'])} has no disk {cell(args.disk)} any more", task
            ),
        )
