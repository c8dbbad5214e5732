"""``novacron vm create``, ``clone``, ``edit`` and ``rename``."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from novacron.cli import sizes
from novacron.cli.actions import add_node_action, add_quiet_option, add_task_options, quote_segment
from novacron.cli.client import client_for
from novacron.cli.manual import yield_abbreviations
from novacron.cli.output.tables import as_json, cell
from novacron.cli.storage.upload import resolve_image
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import Task, TaskRunner, with_notes
from novacron.cli.vm.arguments import (
    parse_bits_per_second,
    parse_image_name,
    parse_name,
    parse_ports,
    read_keys,
    read_user_data,
)
from novacron.cli.vm.device_options import BUSES, MODELS, add_choice, add_device_changes
from novacron.cli.vm.network_summary import locate_ports
from novacron.cli.vm.nic_options import (
    add_network_option,
    add_nic_options,
    default_network,
    given_nics,
    take_abbreviated_rate,
)
from novacron.cli.vm.placement import show_placement
from novacron.cli.vm.setting_options import add_options, given_settings
from novacron.parsing.address import join_address

DEFAULT_ISO_DISK_SIZE = "20G"
_MAX_ISOS = 4


def register(actions: Subparsers) -> None:
    """Add ``vm create``, ``clone``, ``edit``, ``rename`` and ``release-name`` to the parser."""
    create = add_node_action(
        actions,
        "create",
        create_vm,
        "Create and start a VM",
        "Create a VM from a disk image, an ISO or a kernel, and start it. Add images with\n`novacron image import`.",
        [
            (
                "novacron vm create web --image debian-12 --cpus 2 --memory 2G --disk 20G --ssh-key ~/.ssh/id_ed25519.pub --publish 8080:80",
                "from an image; forward host port 8080 to guest port 80",
            ),
            (
                "novacron vm create db --image debian-12 --network backend --ip 10.20.0.5",
                "on a guest network",
            ),
            ("novacron vm create box --iso debian-12-netinst.iso --disk 20G", "from an ISO"),
            ("novacron vm create desk --os windows --iso win11.iso --iso virtio-win.iso", ""),
            (
                "novacron vm create small --kernel vmlinuz --initrd initrd.img --append 'console=ttyS0'",
                "boot a kernel",
            ),
            (
                "novacron vm create db --image debian-12 --after web --ready tcp:5432",
                "start after web",
            ),
            (
                "novacron vm create db-2 --image debian-12 --away-from db",
                "on a different node from db",
            ),
        ],
    )
    create.add_argument("name", type=parse_name, metavar="NAME", help="VM name and guest host name")
    start = create.add_argument_group("boot source")
    start.add_argument(
        "--image",
        type=parse_image_name,
        metavar="IMAGE",
        help="disk image to clone, or a name from `novacron image catalog`",
    )
    start.add_argument(
        "--iso",
        action="append",
        metavar="FILE|IMAGE",
        help=f"ISO to install from: a local file or an imported image (up to {_MAX_ISOS} times)",
    )
    start.add_argument("--kernel", metavar="FILE|IMAGE", help="kernel to boot directly")
    start.add_argument("--initrd", metavar="FILE|IMAGE", help="initial RAM disk for the kernel")
    firmware = start.add_mutually_exclusive_group()
    firmware.add_argument("--uefi", action="store_true", help="boot with UEFI instead of BIOS")
    yield_abbreviations(
        firmware.add_argument(
            "--bios", action="store_true", help="boot with BIOS, also with --os windows"
        )
    )

    hardware = create.add_argument_group("hardware")
    _add_vm_hardware_options(hardware)
    hardware.add_argument(
        "--disk",
        type=_parse_disk_size_or_none,
        metavar="SIZE",
        help=f"root disk size, for example 20G, or none (default: the image's size; {DEFAULT_ISO_DISK_SIZE} with --iso)",
    )
    hardware.add_argument(
        "--pool", metavar="POOL", help="storage pool for the disks (see `novacron pool`)"
    )
    add_choice(hardware, "--disk-bus", BUSES, "bus of the root disk (default: virtio)")
    add_choice(hardware, "--nic-model", MODELS, "model of the NICs (default: virtio)")

    network = create.add_argument_group("network")
    add_network_option(
        network,
        "add a NIC on this guest network, or on user (repeatable; the next four options apply to it; default: the default network, or else user, which is NAT through the host)",
        or_rate=True,
    )
    add_nic_options(network)
    network.add_argument(
        "--bridge", metavar="BRIDGE", help="host bridge to attach the first NIC to, unfiltered"
    )
    _add_host_loopback_option(network)

    guest = create.add_argument_group("cloud-init")
    guest.add_argument(
        "--ssh-key",
        action="append",
        default=[],
        metavar="FILE|KEY",
        help="SSH public key to authorize (repeatable)",
    )
    guest.add_argument("--user-data", metavar="FILE", help="user data for cloud-init")

    where = create.add_argument_group("placement")
    where.add_argument(
        "--on", dest="at_node", metavar="NODE", help="node to run on (default: automatic)"
    )
    add_options(where, "placement")
    where.add_argument(
        "--dry-run", action="store_true", help="show the chosen node and why, without creating"
    )
    add_options(create.add_argument_group("policy"), "policy")
    create.add_argument("--no-start", action="store_true", help="do not start the VM")
    add_task_options(create)

    clone = add_node_action(
        actions,
        "clone",
        clone_vm,
        "Clone a VM",
        "Clone a VM from its current disks or from a snapshot. The clone has its own identity and MAC\naddress, and no published ports. It shares unchanged data with the original.",
        [("novacron vm clone web web-2 --start", "")],
    )
    clone.add_argument("name", metavar="NAME", help="VM name")
    clone.add_argument("new", type=parse_name, metavar="NEW", help="name of the clone")
    clone.add_argument(
        "--snapshot", metavar="SNAPSHOT", help="clone this snapshot, not the current state"
    )
    clone.add_argument("--start", action="store_true", help="start the clone")
    add_task_options(clone)

    edit = add_node_action(
        actions,
        "edit",
        edit_vm_settings,
        "Change a VM's settings",
        "Change a VM's settings. Changes that cannot be applied to a running VM take effect at its next\nrestart; the command reports this.",
        [
            ("novacron vm edit web --memory 4G --cpus 4", "add memory and vCPUs"),
            ("novacron vm edit web --publish 8080:80,8443:443", "replace the published ports"),
            ("novacron vm edit web --cpu-model x86-64-v3", "a CPU with AVX2"),
            ("novacron vm edit box --eject", "after an installation"),
            ("novacron vm edit db --protect", "protect against deletion"),
        ],
    )
    edit.add_argument("name", metavar="NAME", help="VM name")
    _add_vm_hardware_options(edit, editing=True)
    add_device_changes(edit)
    _add_host_loopback_option(edit)
    yield_abbreviations(
        edit.add_argument(
            "--network", dest="network_bps", type=_parse_abbreviated_rate, help=argparse.SUPPRESS
        )
    )
    edit.add_argument("--eject", action="store_true", help="eject all ISOs and remove their drives")
    add_options(edit.add_argument_group("placement, from the next migration"), "placement")
    add_options(edit.add_argument_group("policy"), "policy")
    add_quiet_option(edit)

    rename = add_node_action(
        actions,
        "rename",
        rename_vm,
        "Rename a VM",
        "Rename a VM. The guest keeps its host name.",
        [("novacron vm rename web web-old", "free the name web")],
    )
    rename.add_argument("name", metavar="OLD", help="current VM name")
    rename.add_argument("new", type=parse_name, metavar="NEW", help="new name")
    add_quiet_option(rename)

    release = add_node_action(
        actions,
        "release-name",
        release_lost_vm_name,
        "Release the name of a VM whose node is lost",
        "Release the name of a VM on an unreachable node, so that another VM can use it. Nothing is\ndeleted. If the old VM returns, both have the name: use NAME@NODE, and rename one.",
        [("novacron vm release-name web", "before web is imported from a backup")],
    )
    release.add_argument("name", type=parse_name, metavar="NAME", help="VM name")
    add_quiet_option(release)


def _add_vm_hardware_options(parser: argparse._ActionsContainer, *, editing: bool = False) -> None:
    add_options(parser, "hardware", editing=editing)
    parser.add_argument(
        "--publish",
        action="append",
        type=parse_ports,
        metavar="[ADDRESS:]HOST:GUEST[/udp]",
        help="forward a host port to a guest port, on loopback unless ADDRESS is given; a private network publishes on its gateway (repeatable); none for no ports",
    )


def _add_host_loopback_option(parser: argparse._ActionsContainer) -> None:
    option = parser.add_argument(
        "--host-loopback",
        action=argparse.BooleanOptionalAction,
        help="let a guest on the user network reach the host's loopback",
    )
    yield_abbreviations(option)


def _parse_abbreviated_rate(text: str) -> int:
    """Parse ``vm edit --network``, which abbreviates ``--network-rate`` but may be meant otherwise."""
    try:
        return parse_bits_per_second(text)
    except argparse.ArgumentTypeError:
        raise argparse.ArgumentTypeError(
            "change a VM's networks with `novacron vm nic add` and `novacron vm nic remove`"
        ) from None


def _parse_disk_size_or_none(text: str) -> int:
    return 0 if text.strip().lower() in ("none", "0") else sizes.parse_disk_size(text)


def create_vm(args: argparse.Namespace) -> int:
    if not (args.image or args.iso or args.kernel or args.disk):
        raise ArgumentError(
            f"cannot create {args.name}",
            why="no boot source was given",
            remedy="give an image with --image (see `novacron image`), an ISO with --iso, or a kernel with --kernel",
        )
    if (args.initrd or args.append) and not args.kernel:
        raise ArgumentError(
            f"cannot create {args.name}",
            why="--initrd and --append require a kernel",
            remedy="add --kernel",
        )
    if len(args.iso or ()) > _MAX_ISOS:
        raise ArgumentError(
            f"cannot create {args.name}",
            why=f"a VM has at most {_MAX_ISOS} CD-ROM drives",
            remedy="change ISOs later with `novacron vm cdrom insert`",
        )
    take_abbreviated_rate(args)
    nics = given_nics(args)
    if args.bridge and nics and "network" not in nics[0]:
        raise ArgumentError(
            f"cannot create {args.name}",
            why=f"{args.nic_options[0][0]} applies to a guest network, not to --bridge",
            remedy=f"create a lan with `novacron network create NAME --bridge {args.bridge}`, and use --network NAME",
        )
    disk = args.disk
    if disk is None and args.iso and not args.image and args.os != "windows":
        disk = sizes.parse_disk_size(DEFAULT_ISO_DISK_SIZE)
    body = _shared_fields(args) | {
        "name": args.name,
        "image": args.image,
        "disk_bytes": disk or None,
        "pool": args.pool,
        "bridge": args.bridge,
        "nics": nics or None,
        "host_loopback": args.host_loopback or None,
        "firmware": "uefi" if args.uefi else "bios" if args.bios else None,
        "disk_bus": args.disk_bus,
        "nic_model": args.nic_model,
        "ssh_keys": [key for given in args.ssh_key for key in read_keys(given)],
        "user_data": read_user_data(args.user_data) if args.user_data else None,
        "start": not args.no_start,
    }
    with TaskRunner(args) as runner:
        if nics and "network" not in nics[0]:
            nics[0]["network"] = default_network(runner.client, nics[0])
        for option, kind in (("kernel", "boot"), ("initrd", "boot")):
            if given := getattr(args, option, None):
                body[option] = resolve_image(runner, given, kind, args.pool)
        if isos := [resolve_image(runner, given, "iso", args.pool) for given in args.iso or ()]:
            body |= {"iso": isos[0], "extra_isos": isos[1:] or None}
        body = _drop_unset(body)
        if args.disk == 0 and args.os == "windows":
            body["disk_bytes"] = None  # Left out, it would get Windows' default.
        if args.dry_run:
            return show_placement(args, runner.client.post("vms/plan", body))
        return runner.run(
            [lambda client: client.post("vms", body)],
            lambda task: with_notes(_format_created(runner, task), task),
        )


def _shared_fields(args: argparse.Namespace) -> dict[str, Any]:
    """Return the request fields that ``vm create`` and ``vm edit`` share."""
    ports = None if args.publish is None else [one for some in args.publish for one in some]
    return given_settings(args) | {"publish": ports}


def _drop_unset(body: Mapping[str, Any]) -> dict[str, Any]:
    """Drop the request fields that are None, so that the node uses its defaults."""
    return {name: value for name, value in body.items() if value is not None}


def _format_created(runner: TaskRunner, task: Task) -> str:
    """Format the result line for a new VM: its node, its ports and how to connect."""
    # Prefer the id: a partitioned node may have a VM of the same name.
    created = (task.get("result") or {}).get("vm") or {}
    vm = runner.follower.get(f"vms/{quote_segment(created.get('id') or task['subject'])}", "")
    shown = cell(vm["name"])
    # Older releases do not report the node.
    several = vm.get("node") and (
        runner.client.node or len(runner.follower.get("nodes")["nodes"]) > 1
    )
    place = f" on {cell(vm['node'])}" if several else ""
    if reserved := [one for nic in vm.get("nics", ()) for one in nic.get("addresses", ())]:
        place += f" with {cell(reserved)}"
    if vm["state"] == "stopped":
        return f"created {shown}{place}; start it with `novacron vm start {shown}`"
    vm = {**vm, "publish": locate_ports(runner.client, vm)}
    viewer = "console" if vm["display"] == "none" else "screen"
    return (
        f"{shown} is running{place}{format_ports(vm)}; connect with `novacron vm {viewer} {shown}`"
    )


def format_ports(vm: Mapping[str, Any]) -> str:
    """Format a VM's published ports as `` at 127.0.0.1:8080 -> 80``, or "" if it has none."""
    places = ", ".join(map(format_port, vm.get("publish") or ()))
    return f" at {places}" if places else ""


def format_port(one: Mapping[str, Any]) -> str:
    """Format a published port as ``127.0.0.1:8080 -> 80``."""
    address = join_address(cell(one["host_address"]), one["host_port"])
    suffix = "/udp" if one["protocol"] == "udp" else ""
    gateway = f" (on {cell(one['gateway_node'])})" if one.get("gateway_node") else ""
    return f"{address} -> {one['guest_port']}{suffix}{gateway}"


def clone_vm(args: argparse.Namespace) -> int:
    body = _drop_unset({"name": args.new, "snapshot": args.snapshot, "start": args.start})
    with TaskRunner(args) as runner:
        return runner.run(
            [lambda client: client.post(f"vms/{quote_segment(args.name)}/clone", body)],
            lambda task: with_notes(_format_created(runner, task), task),
        )


def edit_vm_settings(args: argparse.Namespace) -> int:
    body = _drop_unset(_shared_fields(args) | {"host_loopback": args.host_loopback})
    if args.disk_bus:
        body["disk_buses"] = dict(args.disk_bus)
    if args.nic_model:
        body["nic_models"] = dict(args.nic_model)
    if args.eject:
        body["eject"] = True
    if not body:
        raise ArgumentError(
            f"cannot change {args.name}",
            why="no changes were given",
            remedy="see `novacron vm edit --help`; for example --memory 4G",
        )
    vm = client_for(args).patch(f"vms/{quote_segment(args.name)}", body)
    if args.json:
        print(as_json(vm))
    elif not args.quiet:
        shown = cell(vm["name"])
        later = f"; run `novacron vm restart {shown}` to apply the change"
        print(f"updated {shown}{later if vm['restart_needed'] else ''}")
    return 0


def rename_vm(args: argparse.Namespace) -> int:
    vm = client_for(args).patch(f"vms/{quote_segment(args.name)}", {"name": args.new})
    if args.json:
        print(as_json(vm))
    elif not args.quiet:
        print(f"renamed {cell(args.name)} to {cell(vm['name'])}")
    return 0


def release_lost_vm_name(args: argparse.Namespace) -> int:
    """Free the name of a VM on an unreachable node for reuse, without deleting the VM."""
    released = client_for(args).delete(f"cluster/vm-names/{quote_segment(args.name)}")
    if args.json:
        print(as_json(released))
    elif not args.quiet:
        nodes = ", ".join(cell(vm["node"]) for vm in released["vms"])
        print(f"released the name {cell(args.name)} from {nodes}; no VM was deleted")
    return 0
