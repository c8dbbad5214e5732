"""``novacron vm disk``: change a VM's disks."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Any

from novacron.cli import sizes
from novacron.cli.calls import Start, quote_segment
from novacron.cli.client import NodeClient, NodeRefusedError
from novacron.cli.command import Command, Group
from novacron.cli.options import DRY_RUN, TASK, argument, option, together
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner
from novacron.cli.vm.arguments import VM, drop_unset, fetch_vm, parse_name
from novacron.cli.vm.device_options import BUSES, choice_option

if TYPE_CHECKING:
    from novacron import responses

_MIN_BYTES_PER_SECOND = 4096


def _parse_resize(text: str) -> tuple[bool, int]:
    """Parse ``40G`` or ``+10G`` into whether the size is relative, and the bytes."""
    typed = text.strip()
    return typed.startswith("+"), sizes.parse_disk_size(typed.removeprefix("+"))


def parse_bandwidth(text: str) -> int:
    typed = text.strip().removesuffix("/s")
    rate = 0 if typed == "0" else sizes.parse_size(typed)
    if 0 < rate < _MIN_BYTES_PER_SECOND:
        raise argparse.ArgumentTypeError(
            f"{text} is only {rate} bytes per second; add a unit: 100M"
        )
    return rate


def _limits(args: argparse.Namespace) -> dict[str, object]:
    if args.iops is None and args.bandwidth is None:
        raise ArgumentError("no limit is given", remedy="pass --iops, --bandwidth or both")
    return {"limit_iops": args.iops, "limit_bytes_per_second": args.bandwidth}


def _new_disk(args: argparse.Namespace) -> dict[str, object]:
    return drop_unset(
        {"name": args.disk, "size_bytes": args.size, "bus": args.bus, "pool": args.pool or None}
    )


def _format_added(args: argparse.Namespace, task: responses.Task) -> str:
    return f"added disk {args.disk} ({format_size(args.size)}) to {cell(task['subject'])}"


def grow_vm_disk(args: argparse.Namespace) -> int:
    is_relative, size_bytes = args.size

    def request_disk_resize(client: NodeClient) -> Any:
        path = f"vms/{quote_segment(args.name)}/disks/{quote_segment(args.disk)}"
        if not is_relative:
            return client.patch(path, {"size_bytes": size_bytes})
        try:
            return client.patch(path, {"grow_bytes": size_bytes})
        except NodeRefusedError as refusal:
            if "grow_bytes" not in str(refusal):
                raise
            # Older nodes accept only an absolute size.
            return client.patch(
                path, {"size_bytes": size_bytes + _fetch_disk_size_bytes(client, args)}
            )

    with TaskRunner(args) as runner:
        return runner.run(
            [request_disk_resize],
            lambda task: f"resized disk {cell(args.disk)} of {cell(task['subject'])}",
        )


def _fetch_disk_size_bytes(client: NodeClient, args: argparse.Namespace) -> int:
    disks = fetch_vm(client, args.name)["disks"]
    for disk in disks:
        if disk["name"] == args.disk:
            return disk["size_bytes"]
    names = ", ".join(disk["name"] for disk in disks if disk["kind"] == "disk")
    raise ArgumentError(
        f"{args.name} has no disk {args.disk}",
        why=f"available disks: {names}" if names else "the VM has no disks",
        remedy="choose one of them" if names else "add one with `novacron vm disk add`",
    )


_DISK = together(VM, argument("DISK", "disk name; the first disk is root"))

COMMANDS = [
    Group(
        "disk - Add, resize, move, limit and remove a VM's disks",
        "Change a VM's disks. `novacron vm show` lists them.",
        {
            "novacron vm disk add web data 100G": "",
            "novacron vm disk resize web root 40G": "grow the root disk",
        },
        Command(
            "add - Add an empty disk to a VM",
            "Add an empty disk. The guest sees its name as the serial number: /dev/disk/by-id/virtio-NAME.",
            {"novacron vm disk add web data 100G": "100 GiB, thin-provisioned"},
            Start("POST /vms/{name}/disks", _format_added, _new_disk),
            VM,
            argument("DISK", "disk name", type=parse_name),
            TASK,
            argument("SIZE", f"disk size: 100G; {sizes.HELP}", type=sizes.parse_disk_size),
            option("--pool POOL", "storage pool (default: the VM's pool)"),
            choice_option("--bus", BUSES, "sata needs a stopped VM (default: like the first disk)"),
            DRY_RUN,
        ),
        Command(
            "resize - Grow a disk",
            "Grow a disk. cloud-init grows the guest's file system at the next start, or use the guest's own\ntools. A disk cannot shrink.",
            {
                "novacron vm disk resize web root 40G": "to 40 GiB",
                "novacron vm disk resize web root +10G": "by 10 GiB",
            },
            grow_vm_disk,
            _DISK,
            TASK,
            argument("SIZE", "new disk size (40G) or increase (+10G)", type=_parse_resize),
            DRY_RUN,
        ),
        Command(
            "move - Move a disk to another pool",
            "Move a disk to another pool, also while the VM runs. Its snapshots stay where they are. The VM's\nother files follow the last disk that leaves its pool.",
            {"novacron vm disk move web root --pool fast": ""},
            Start(
                "POST /vms/{name}/disks/{disk}/move",
                "disk {disk} of {subject} is in pool {pool}",
                lambda args: {"pool": args.pool},
                notes=True,
            ),
            _DISK,
            TASK,
            option("--pool POOL", "destination storage pool", required=True),
            DRY_RUN,
        ),
        Command(
            "limit - Limit a disk's IOPS and bandwidth",
            "Limit the guest's reads and writes together, at once if the VM runs. 0 removes a limit.\nThe members of a project cannot raise or remove a limit that an administrator has set.",
            {"novacron vm disk limit web data --iops 500 --bandwidth 100M": ""},
            Start(
                "PATCH /vms/{name}/disks/{disk}/limits",
                "set the limits of disk {disk} of {subject}",
                _limits,
                notes=True,
            ),
            _DISK,
            TASK,
            option("--iops N", "requests per second", type=int),
            option("--bandwidth SIZE", "bytes per second: 100M", type=parse_bandwidth),
            DRY_RUN,
        ),
        Command(
            "remove - Remove a disk from a VM",
            "Remove a disk and move it to the trash. `novacron trash purge` frees the space immediately.",
            {"novacron vm disk remove web data": "undo with `novacron trash restore`"},
            Start(
                "DELETE /vms/{name}/disks/{disk}", "removed disk {disk} from {subject}", notes=True
            ),
            _DISK,
            DRY_RUN,
        ),
    )
]
