"""``novacron vm create``, ``clone``, ``edit`` and ``rename``."""

from __future__ import annotations

import argparse
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from novacron.cli import sizes
from novacron.cli.calls import Call, quote_segment
from novacron.cli.client_errors import CannotPlanError
from novacron.cli.command import Command
from novacron.cli.current_project import beside
from novacron.cli.dry_runs import plan_or_unknown
from novacron.cli.options import DRY_RUN, QUIET, TASK, argument, flag, one_of, option, section
from novacron.cli.output.tables import cell
from novacron.cli.storage.upload import resolve_image
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner, with_notes
from novacron.cli.vm.arguments import (
    VM,
    drop_unset,
    parse_bits_per_second,
    parse_full_name,
    parse_image_name,
    parse_ports,
    read_keys,
    read_user_data,
)
from novacron.cli.vm.device_options import BUSES, MODELS, change_option, choice_option
from novacron.cli.vm.growth import EditCall, growth_lines
from novacron.cli.vm.network_summary import format_ports
from novacron.cli.vm.nic_options import (
    NIC_OPTIONS,
    default_network,
    given_nics,
    network_option,
    take_abbreviated_rate,
)
from novacron.cli.vm.password import PASSWORD_FILE, given_password
from novacron.cli.vm.placement import show_placement
from novacron.cli.vm.setting_options import given_settings, setting_options
from novacron.units import MIB

if TYPE_CHECKING:
    from novacron import responses

DEFAULT_ISO_DISK_SIZE = "20G"
_MAX_ISOS = 4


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
        "image": args.image and _catalog_name_for(args.name, args.image),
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
        body |= given_password(args, runner.client)
        if nics and "network" not in nics[0]:
            nics[0]["network"] = default_network(runner.client, args.name, nics[0])
        missing: list[str] = []

        def image(given: str, kind: str) -> str | None:
            try:
                return resolve_image(runner, given, kind, args.pool, args.name)
            except CannotPlanError:
                missing.append(given)
                return None

        for field in ("kernel", "initrd"):
            if given := getattr(args, field):
                body[field] = image(given, "boot")
        if isos := [found for given in args.iso or () if (found := image(given, "iso"))]:
            body |= {"iso": isos[0], "extra_isos": isos[1:] or None}
        body = drop_unset(body)
        if args.disk == 0 and args.os == "windows":
            body["disk_bytes"] = None  # Left out, it would get Windows' default.
        if args.dry_run:
            return _show_dry_run(runner, args, body, missing)
        return runner.run(
            [lambda client: client.post("vms", body)], partial(_format_created, runner)
        )


def _show_dry_run(
    runner: TaskRunner, args: argparse.Namespace, body: dict[str, Any], missing: list[str]
) -> int:
    """The *missing* files would be uploaded first, so the VM is planned without them."""
    if missing:
        # These may refer to a missing file.
        needless = {"boot_order"} if "kernel" in body else {"boot_order", "initrd", "append"}
        body = {field: one for field, one in body.items() if field not in needless}
        if not any(map(body.get, ("image", "kernel", "iso", "disk_bytes"))):
            body["disk_bytes"] = MIB  # A VM needs something to boot from.
    runner.progress.close()
    placement: responses.Placement = runner.client.post("vms/plan", body)
    if placement["node"] is None:
        return show_placement(args, placement)
    plan = plan_or_unknown(runner.client, "POST", "vms", body)
    plan["unknown"] += [f"{file} is not checked: a dry run uploads no file" for file in missing]
    return show_placement(args, placement, plan)


def _catalog_name_for(vm_name: str, image: str) -> str:
    """Have an image from the catalog stored in the project that the VM's name gives, if any."""
    from novacron.vm.storage.images.names import is_catalog_name

    return beside(vm_name, image) if is_catalog_name(image) else image


def _shared_fields(args: argparse.Namespace) -> dict[str, Any]:
    """Return the request fields that ``vm create`` and ``vm edit`` share."""
    ports = None if args.publish is None else [one for some in args.publish for one in some]
    return given_settings(args) | {"publish": ports}


def _format_created(runner: TaskRunner, task: responses.Task) -> str:
    """Format the result for a new VM: its node, its ports and how to connect."""
    # Prefer the id: a partitioned node may have a VM of the same name.
    created = cast("responses.NewVmResult", task.get("result") or {}).get("vm")
    reference = (created and created.get("id")) or task["subject"]
    vm: responses.Vm = runner.follower.get(f"vms/{quote_segment(reference)}", "")
    shown = cell(vm["name"])
    # Older releases do not report the node.
    several = vm.get("node") and (runner.client.node or _count_nodes(runner) > 1)
    place = f" on {cell(vm['node'])}" if several else ""
    if reserved := [one for nic in vm.get("nics", ()) for one in nic.get("addresses", ())]:
        place += f" with {cell(reserved)}"
    if vm["state"] == "stopped":
        return with_notes(
            f"created {shown}{place}; start it with `novacron vm start {shown}`", task
        )
    if ports := format_ports(runner.client, vm):
        place += f" at {', '.join(ports)}"
    viewer = "console" if vm["display"] == "none" else "screen"
    line = f"{shown} is running{place}; connect with `novacron vm {viewer} {shown}`"
    return with_notes(line, task)


def _count_nodes(runner: TaskRunner) -> int:
    cluster: responses.NodeList = runner.follower.get("nodes")
    return len(cluster["nodes"])


def clone_vm(args: argparse.Namespace) -> int:
    body = drop_unset({"name": args.new, "snapshot": args.snapshot, "start": args.start})
    with TaskRunner(args) as runner:
        body |= given_password(args, runner.client)
        return runner.run(
            [lambda client: client.post(f"vms/{quote_segment(args.name)}/clone", body)],
            partial(_format_created, runner),
        )


def _changed_settings(args: argparse.Namespace) -> dict[str, Any]:
    body = drop_unset(_shared_fields(args) | {"host_loopback": args.host_loopback})
    if args.disk_bus:
        body["disk_buses"] = dict(args.disk_bus)
    if args.nic_model:
        body["nic_models"] = dict(args.nic_model)
    if args.eject:
        body["eject"] = True
    if args.forget_password:
        body["forget_password"] = True
    if not body:
        raise ArgumentError(
            f"cannot change {args.name}",
            why="no changes were given",
            remedy="see `novacron vm edit --help`; for example --memory 4G",
        )
    return body


def _format_edited(args: argparse.Namespace, vm: responses.Vm) -> str:
    shown = cell(vm["name"])
    later = f"; run `novacron vm restart {shown}` to apply the change"
    line = f"updated {shown}{later if vm['restart_needed'] else ''}"
    return "\n".join([line, *growth_lines(vm)])


def _format_renamed(args: argparse.Namespace, vm: responses.Vm) -> str:
    line = f"renamed {cell(args.name)} to {cell(vm['name'])}"
    return "\n".join([line, *map(cell, vm.get("notes", ()))])


def _format_released(args: argparse.Namespace, released: responses.ReleasedName) -> str:
    nodes = ", ".join(cell(vm["node"]) for vm in released["vms"])
    return f"released the name {cell(args.name)} from {nodes}; no VM was deleted"


_PUBLISH = option(
    "--publish [ADDRESS:]HOST:GUEST[/udp]",
    "forward a host port to a guest port, on loopback unless ADDRESS is given; a private network publishes on its gateway (repeatable); none for no ports",
    action="append",
    type=parse_ports,
)
_HOST_LOOPBACK = option(
    "--host-loopback",
    "let a guest on the user network reach the host's loopback",
    action=argparse.BooleanOptionalAction,
    newer=True,
)
_POLICY = section("policy", setting_options("policy"))

COMMANDS = [
    Command(
        "create - Create and start a VM",
        "Create a VM from a disk image, an ISO or a kernel, and start it. Add images with\n`novacron image import`.",
        {
            "novacron vm create web --image debian-12 --cpus 2 --memory 2G --disk 20G --ssh-key ~/.ssh/id_ed25519.pub --publish 8080:80": "from an image; forward host port 8080 to guest port 80",
            "novacron vm create db --image debian-12 --network backend --ip 10.20.0.5": "on a guest network",
            "novacron vm create box --iso debian-12-netinst.iso --disk 20G": "from an ISO",
            "novacron vm create desk --os windows --iso win11.iso --iso virtio-win.iso": "",
            "novacron vm create dc --os windows --image server-2025 --password-file - --user-data setup.ps1": "from an image with Cloudbase-Init",
            "novacron vm create small --kernel vmlinuz --initrd initrd.img --append 'console=ttyS0'": "boot a kernel",
            "novacron vm create db --image debian-12 --after web --ready tcp:5432": "start after web",
            "novacron vm create db-2 --image debian-12 --away-from db": "on a different node from db",
        },
        create_vm,
        argument("NAME", "VM name and guest host name", type=parse_full_name),
        section(
            "boot source",
            option(
                "--image IMAGE",
                "disk image to clone, or a name from `novacron image catalog`",
                type=parse_image_name,
            ),
            option(
                "--iso FILE|IMAGE",
                f"ISO to install from: a local file or an imported image (up to {_MAX_ISOS} times)",
                action="append",
            ),
            option("--kernel FILE|IMAGE", "kernel to boot directly"),
            option("--initrd FILE|IMAGE", "initial RAM disk for the kernel"),
            one_of(
                flag("--uefi", "boot with UEFI instead of BIOS"),
                flag("--bios", "boot with BIOS, also with --os windows", newer=True),
            ),
        ),
        section(
            "hardware",
            setting_options("hardware"),
            _PUBLISH,
            option(
                "--disk SIZE",
                f"root disk size, for example 20G, or none (default: the image's size; {DEFAULT_ISO_DISK_SIZE} with --iso)",
                type=_parse_disk_size_or_none,
            ),
            option("--pool POOL", "storage pool for the disks (see `novacron pool`)"),
            choice_option("--disk-bus", BUSES, "bus of the root disk (default: virtio)"),
            choice_option("--nic-model", MODELS, "model of the NICs (default: virtio)"),
        ),
        section(
            "network",
            network_option(
                "add a NIC on this guest network, or on user (repeatable; the next four options apply to it; default: the default network, or else user, which is NAT through the host)",
                or_rate=True,
            ),
            NIC_OPTIONS,
            option("--bridge BRIDGE", "host bridge to attach the first NIC to, unfiltered"),
            _HOST_LOOPBACK,
        ),
        section(
            "cloud-init",
            option(
                "--ssh-key FILE|KEY",
                "SSH public key to authorize (repeatable)",
                action="append",
                default=[],
            ),
            option(
                "--user-data FILE", "user data for cloud-init; for Windows also a .ps1 or .cmd file"
            ),
            PASSWORD_FILE,
        ),
        section(
            "placement",
            option("--on NODE", "node to run on (default: automatic)", dest="at_node"),
            setting_options("placement"),
            flag("--dry-run", "show the chosen node and why, without creating"),
        ),
        _POLICY,
        flag("--no-start", "do not start the VM"),
        TASK,
    ),
    Command(
        "clone - Clone a VM",
        "Clone a VM from its current disks or from a snapshot. The clone has its own identity and MAC\naddress, and no published ports. It does not depend on the original.",
        {"novacron vm clone web web-2 --start": ""},
        clone_vm,
        VM,
        argument("NEW", "name of the clone", type=parse_full_name),
        option("--snapshot SNAPSHOT", "clone this snapshot, not the current state"),
        flag("--start", "start the clone"),
        PASSWORD_FILE,
        TASK,
    ),
    Command(
        "edit - Change a VM's settings",
        "Change a VM's settings. Changes that cannot be applied to a running VM take effect at its next\nrestart; the command reports this. A running VM gets more vCPUs and memory at once, up to the\n--max-cpus and --max-memory that it was started with. Memory comes in steps that the guest can\nafford; the command fails if the guest does not get all of them, or does not use them.",
        {
            "novacron vm edit web --memory 4G --cpus 4": "add memory and vCPUs",
            "novacron vm edit db --max-cpus 16 --max-memory 64G": "let it grow after its next start",
            "novacron vm edit web --publish 8080:80,8443:443": "replace the published ports",
            "novacron vm edit web --cpu-model x86-64-v3": "a CPU with AVX2",
            "novacron vm edit box --eject": "after an installation",
            "novacron vm edit db --protect": "protect against deletion",
        },
        EditCall("PATCH /vms/{name}", _format_edited, _changed_settings),
        VM,
        setting_options("hardware", editing=True),
        _PUBLISH,
        change_option("--disk-bus [DISK=]BUS", BUSES, "disks, or one"),
        change_option("--nic-model [NIC=]MODEL", MODELS, "NICs, or one such as net0"),
        _HOST_LOOPBACK,
        option(
            "--network",
            argparse.SUPPRESS,
            dest="network_bps",
            type=_parse_abbreviated_rate,
            newer=True,
        ),
        flag("--eject", "eject all ISOs and remove their drives"),
        flag("--forget-password", "remove the password from a Windows VM's seed now", newer=True),
        section("placement, from the next migration", setting_options("placement")),
        _POLICY,
        QUIET,
        DRY_RUN,
    ),
    Command(
        "rename - Rename a VM",
        "Rename a VM, or move it to another project. The guest keeps its host name and its networks.",
        {
            "novacron vm rename web web-old": "free the name web",
            "novacron vm rename web shop_web": "move it to the project shop",
        },
        Call("PATCH /vms/{name}", _format_renamed, lambda args: {"name": args.new}),
        argument("OLD", "current VM name", dest="name"),
        argument("NEW", "new name", type=parse_full_name),
        QUIET,
        DRY_RUN,
    ),
    Command(
        "release-name - Release the name of a VM whose node is lost",
        "Release the name of a VM on an unreachable node, so that another VM can use it. Nothing is\ndeleted. If the old VM returns, both have the name: use NAME@NODE, and rename one.",
        {"novacron vm release-name web": "before web is imported from a backup"},
        Call("DELETE /cluster/vm-names/{name}", _format_released),
        argument("NAME", "VM name", type=parse_full_name),
        QUIET,
    ),
]
