"""``novacron vm create``, ``clone``, ``edit`` and ``rename``."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from functools import partial
from typing import Any

from novacron.address import join_address
from novacron.cli import sizes
from novacron.cli.actions import add_node_action, add_quiet_option, add_task_options, part
from novacron.cli.client import client_for
from novacron.cli.output.tables import as_json, cell
from novacron.cli.storage.upload import image_for
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import Task, Work
from novacron.cli.vm.arguments import (
    image_name,
    name,
    publish,
    read_keys,
    read_user_data,
)
from novacron.cli.vm.placement import show_placement
from novacron.cli.vm.setting_options import add_options, given_settings

_INSTALLATION_DISK = "20G"


def register(actions: Subparsers) -> None:
    create = add_node_action(
        actions,
        "create",
        create_vm,
        "create a virtual machine and start it",
        "Create a virtual machine and start it: from a disk image, an installation medium, or a\n"
        "kernel. `novacron image import` brings images.",
        [
            (
                "novacron vm create web --image debian-12 --cpus 2 --memory 2G --disk 20G "
                "--ssh-key ~/.ssh/id_ed25519.pub --publish 8080:80",
                "from an image; port 8080 of this host is port 80 of the guest",
            ),
            (
                "novacron vm create box --iso debian-12-netinst.iso --disk 20G",
                "install from a file",
            ),
            (
                "novacron vm create small --kernel vmlinuz --initrd initrd.img "
                "--append 'console=ttyS0'",
                "boot a kernel",
            ),
            ("novacron vm create db --image debian-12 --after web --ready tcp:5432", "in an order"),
            ("novacron vm create db-2 --image debian-12 --away-from db", "on another node than db"),
        ],
    )
    create.add_argument(
        "name", type=name, metavar="NAME", help="its name, and the guest's host name"
    )
    start = create.add_argument_group("what it starts from")
    start.add_argument("--image", type=image_name, metavar="IMAGE", help="disk image to clone")
    start.add_argument(
        "--iso",
        metavar="FILE|IMAGE",
        help="medium to install from: a file of this machine, or an image that the node has",
    )
    start.add_argument("--kernel", metavar="FILE|IMAGE", help="kernel to start directly")
    start.add_argument("--initrd", metavar="FILE|IMAGE", help="the kernel's initial file system")
    start.add_argument("--uefi", action="store_true", help="start with UEFI instead of a BIOS")

    hardware = create.add_argument_group("its hardware")
    _add_hardware(hardware)
    hardware.add_argument(
        "--disk",
        type=_disk_or_none,
        metavar="SIZE",
        help="its first disk, for example 20G, or none (default: as large as the image; "
        f"{_INSTALLATION_DISK} with --iso)",
    )
    hardware.add_argument(
        "--pool", metavar="POOL", help="storage pool for its disks; `novacron pool` lists them"
    )
    hardware.add_argument(
        "--bridge",
        metavar="BRIDGE",
        help="bridge of the host to connect it to (default: a network of its own behind the host)",
    )

    guest = create.add_argument_group("the guest, by cloud-init")
    guest.add_argument(
        "--ssh-key",
        action="append",
        default=[],
        metavar="FILE|KEY",
        help="public key that may log in; may be given again",
    )
    guest.add_argument("--user-data", metavar="FILE", help="user data for cloud-init")

    where = create.add_argument_group("where it runs")
    where.add_argument(
        "--on", dest="at_node", metavar="NODE", help="this node (default: the one that is best)"
    )
    add_options(where, "placement")
    where.add_argument(
        "--dry-run", action="store_true", help="say which node it would go to and why, and end"
    )
    add_options(create.add_argument_group("how it is treated"), "policy")
    create.add_argument("--no-start", action="store_true", help="create it, and leave it stopped")
    add_task_options(create)

    clone = add_node_action(
        actions,
        "clone",
        clone_vm,
        "copy a virtual machine",
        "Copy a virtual machine: its disks as they are, or as they were at a snapshot. The copy has\n"
        "its own identity and network address, and no published ports. It takes little space.",
        [("novacron vm clone web web-2 --start", "a copy that runs")],
    )
    clone.add_argument("name", metavar="NAME", help="the VM")
    clone.add_argument("new", type=name, metavar="NEW", help="the copy's name")
    clone.add_argument("--snapshot", metavar="SNAPSHOT", help="as it was then (default: as it is)")
    clone.add_argument("--start", action="store_true", help="start the copy")
    add_task_options(clone)

    edit = add_node_action(
        actions,
        "edit",
        edit_vm,
        "change a virtual machine",
        "Change a virtual machine. What a running one cannot take applies when it is restarted, and\n"
        "the command says so.",
        [
            ("novacron vm edit web --memory 4G --cpus 4", "make it larger"),
            ("novacron vm edit web --publish 8080:80,8443:443", "all ports it is to have"),
            ("novacron vm edit web --cpu-model x86-64-v3", "a CPU with AVX2"),
            ("novacron vm edit box --eject", "after an installation"),
            ("novacron vm edit db --protect", "forbid deleting it"),
        ],
    )
    edit.add_argument("name", metavar="NAME", help="the VM")
    _add_hardware(edit)
    edit.add_argument("--eject", action="store_true", help="eject the ISO")
    add_options(edit.add_argument_group("where it runs, from its next migration on"), "placement")
    add_options(edit.add_argument_group("how it is treated"), "policy")
    add_quiet_option(edit)

    rename = add_node_action(
        actions,
        "rename",
        rename_vm,
        "give a virtual machine another name",
        "Give a virtual machine another name. The guest keeps its host name.",
        [("novacron vm rename web web-old", "make room for a new web")],
    )
    rename.add_argument("name", metavar="OLD", help="its name now")
    rename.add_argument("new", type=name, metavar="NEW", help="its new name")
    add_quiet_option(rename)

    release = add_node_action(
        actions,
        "release-name",
        release_name,
        "free the name of a VM whose node is lost",
        "Free the name of a VM whose node does not answer, so that another VM can have it. Nothing is\n"
        "deleted. If the old VM returns, both have the name: write NAME@NODE, and rename one.",
        [("novacron vm release-name web", "before web is imported from a backup")],
    )
    release.add_argument("name", type=name, metavar="NAME", help="the name")
    add_quiet_option(release)


def _add_hardware(parser: argparse._ActionsContainer) -> None:
    add_options(parser, "hardware")
    parser.add_argument(
        "--publish",
        action="append",
        type=publish,
        metavar="[ADDRESS:]HOST:GUEST[/udp]",
        help="port of the host that leads to one of the guest, for this host alone unless an address "
        "is given; may be given again; none: no port",
    )


def _disk_or_none(text: str) -> int:
    return 0 if text.strip().lower() in ("none", "0") else sizes.disk(text)


def create_vm(args: argparse.Namespace) -> int:
    if not (args.image or args.iso or args.kernel or args.disk):
        raise ArgumentError(
            f"cannot create {args.name}",
            why="there is nothing to start it from",
            remedy="name an image with --image (`novacron image` lists them), a medium with --iso or a "
            "kernel with --kernel",
        )
    if (args.initrd or args.append) and not args.kernel:
        raise ArgumentError(
            f"cannot create {args.name}",
            why="--initrd and --append belong to a kernel that is started directly",
            remedy="name it with --kernel",
        )
    disk = args.disk
    if disk is None and args.iso and not args.image:
        disk = sizes.disk(_INSTALLATION_DISK)
    body = _common(args) | {
        "name": args.name,
        "image": args.image,
        "disk_bytes": disk or None,
        "pool": args.pool,
        "bridge": args.bridge,
        "firmware": "uefi" if args.uefi else None,
        "ssh_keys": [key for given in args.ssh_key for key in read_keys(given)],
        "user_data": read_user_data(args.user_data) if args.user_data else None,
        "start": not args.no_start,
    }
    with Work(args) as work:
        for option, kind in (("kernel", "boot"), ("initrd", "boot"), ("iso", "iso")):
            if given := getattr(args, option, None):
                body[option] = image_for(work, given, kind)
        if args.dry_run:
            return show_placement(args, work.client.post("vms/plan", _given(body)))
        return work.carry_out(
            [lambda client: client.post("vms", _given(body))], partial(_created, work)
        )


def _common(args: argparse.Namespace) -> dict[str, Any]:
    """The request fields that ``create`` and ``edit`` share."""
    ports = None if args.publish is None else [one for some in args.publish for one in some]
    return given_settings(args) | {"publish": ports}


def _given(body: Mapping[str, Any]) -> dict[str, Any]:
    """Without what is left to the node."""
    return {name: value for name, value in body.items() if value is not None}


def _created(work: Work, task: Task) -> str:
    """The summary of a new machine: where it is, and how to get in."""
    # By its id where that is known: a node that was cut off may have a VM of the same name.
    created = (task.get("result") or {}).get("vm") or {}
    vm = work.follower.get(f"vms/{part(created.get('id') or task['subject'])}", "")
    shown = cell(vm["name"])
    # A node of an older release does not say where.
    several = vm.get("node") and (work.client.node or len(work.follower.get("nodes")["nodes"]) > 1)
    place = f" on {cell(vm['node'])}" if several else ""
    if vm["state"] == "stopped":
        return f"{shown} is created{place}; `novacron vm start {shown}` starts it"
    look = "console" if vm["display"] == "none" else "screen"
    return f"{shown} runs{place}{published(vm)}; `novacron vm {look} {shown}` shows it"


def published(vm: Mapping[str, Any]) -> str:
    """`` at 127.0.0.1:8080 -> 80``, or nothing."""
    places = ", ".join(map(port_text, vm.get("publish") or ()))
    return f" at {places}" if places else ""


def port_text(one: Mapping[str, Any]) -> str:
    """``127.0.0.1:8080 -> 80``."""
    address = join_address(cell(one["host_address"]), one["host_port"])
    suffix = "/udp" if one["protocol"] == "udp" else ""
    return f"{address} -> {one['guest_port']}{suffix}"


def clone_vm(args: argparse.Namespace) -> int:
    body = _given({"name": args.new, "snapshot": args.snapshot, "start": args.start})
    with Work(args) as work:
        return work.carry_out(
            [lambda client: client.post(f"vms/{part(args.name)}/clone", body)],
            partial(_created, work),
        )


def edit_vm(args: argparse.Namespace) -> int:
    body = _given(_common(args))
    if args.eject:
        body["eject"] = True
    if not body:
        raise ArgumentError(
            f"cannot change {args.name}",
            why="no option says what to change",
            remedy="see `novacron vm edit --help`; for example --memory 4G",
        )
    vm = client_for(args).patch(f"vms/{part(args.name)}", body)
    if args.json:
        print(as_json(vm))
    elif not args.quiet:
        shown = cell(vm["name"])
        later = f"; `novacron vm restart {shown}` brings it into effect"
        print(f"{shown} is changed{later if vm['restart_needed'] else ''}")
    return 0


def rename_vm(args: argparse.Namespace) -> int:
    vm = client_for(args).patch(f"vms/{part(args.name)}", {"name": args.new})
    if args.json:
        print(as_json(vm))
    elif not args.quiet:
        print(f"{cell(args.name)} is now {cell(vm['name'])}")
    return 0


def release_name(args: argparse.Namespace) -> int:
    released = client_for(args).delete(f"cluster/vm-names/{part(args.name)}")
    if args.json:
        print(as_json(released))
    elif not args.quiet:
        nodes = ", ".join(cell(vm["node"]) for vm in released["vms"])
        print(f"the name {cell(args.name)} is released from {nodes}; no VM was deleted")
    return 0
