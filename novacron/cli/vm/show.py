"""``novacron vm list`` and ``show``."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from novacron.cli.actions import add_node_action, quote_segment
from novacron.cli.client import NodeClient, ResourceMissingError, client_for
from novacron.cli.manual import yield_abbreviations
from novacron.cli.output.progress import format_seconds, format_size
from novacron.cli.output.tables import as_json, cell, pairs, table
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import TaskRunner
from novacron.cli.times import format_last_seen, format_time
from novacron.cli.vm.arguments import parse_tags
from novacron.cli.vm.create import format_port
from novacron.cli.vm.network_summary import network_fields
from novacron.errors import ApiError

Vm = Mapping[str, Any]

_COLUMNS = ("name", "state", "cpus", "memory", "address", "uptime")
_NAMES_TIMEOUT_SECONDS = 3.0
_LOSS_NOTICE_SECONDS = 60.0  # A dead node counts as heard from until its session times out.


def register(actions: Subparsers) -> None:
    """Add the ``vm list`` and ``vm show`` actions to the parser."""
    listing = add_node_action(
        actions,
        "list",
        list_vms,
        "List VMs",
        "List the VMs of all nodes. ADDRESS is the address on a guest network, or else the first published\nport, or else the guest's own address.\nA node that does not respond within a second is reported, and its VMs are shown with their last\nknown state. With --json, `vms` holds the connected node's VMs and `elsewhere` the others.",
        [
            ("novacron vm list --watch", "refresh until Ctrl-C"),
            ("novacron vm list --node node-b", "on one node only"),
            (
                "novacron vm list --json | jq -r '.vms[], .elsewhere[] | .name'",
                "names on all nodes",
            ),
        ],
    )
    listing.add_argument("--here", action="store_true", help="only the connected node's VMs")
    add_tag_filter(listing)

    show = add_node_action(
        actions,
        "show",
        show_vm_details,
        "Show the details of a VM",
        "Show a VM's settings and state.",
        [("novacron vm show web", ""), ("novacron vm show web --json | jq .state", "for scripts")],
    )
    show.add_argument("name", metavar="NAME", help="VM name")
    show.add_argument("--yaml", action="store_true", help="print a file for `novacron apply`")


def add_tag_filter(parser: argparse.ArgumentParser) -> None:
    option = parser.add_argument(
        "--tag",
        dest="tags",
        action="extend",
        type=parse_tags,
        metavar="TAG",
        help="only VMs with this tag; if repeated, with any of them",
    )
    yield_abbreviations(option)


def with_tags(vms: list[Vm], tags: list[str] | None) -> list[Vm]:
    return [vm for vm in vms if not tags or set(tags).intersection(vm.get("tags", ()))]


def list_vms(args: argparse.Namespace) -> int:
    response = _fetch_vms(client_for(args).get, here=args.here or args.at_node)
    for member in response.keys() & {"vms", "elsewhere"}:
        response[member] = with_tags(response[member], args.tags)
    args.essence = (
        (
            [
                (vm["state"], vm["why"], vm["id"], _vm_table_row(vm)[:5])
                for vm in _merge_local_and_remote_vms(response)
            ],
            [(node["name"], node["status"]) for node in response.get("nodes", [])],
        )
        if args.watch
        else None
    )
    print(as_json(response) if args.json else _format_vm_list(response, args.tags))
    return 0


def _fetch_vms(get: Callable[[str], Any], here: object) -> Any:
    """Fetch the VMs of all nodes or, with *here*, of the connected node."""
    if not here:
        try:
            return get("cluster/vms")
        except ResourceMissingError:
            # The node runs an older release: it was upgraded but not restarted yet.
            pass
    return get("vms")


def _merge_local_and_remote_vms(response: Mapping[str, Any]) -> list[Vm]:
    elsewhere = response.get("elsewhere")
    if not elsewhere:
        return list(response["vms"])
    return sorted([*response["vms"], *elsewhere], key=lambda vm: str(vm["name"]).lower())


def _format_vm_list(response: Mapping[str, Any], tags: list[str] | None = None) -> str:
    vms, nodes = _merge_local_and_remote_vms(response), response.get("nodes", [])
    missing = {node["name"]: node for node in nodes if node["status"] != "up"}
    notes = [
        f"{cell(vm['name'])} is {cell(vm['state'])}: {cell(vm['why'])}"
        for vm in vms
        # VMs on an unreachable node are covered by the note about that node.
        if vm["why"]
        and (vm["state"] != "unknown" or vm.get("stranded") or vm.get("node") not in missing)
    ]
    notes += [
        f"{cell(vm['name'])}: {cell(vm['pending_rollback'])}"
        for vm in vms
        if vm.get("pending_rollback")
    ]
    notes += [
        f"{cell(vm['name'])} failed over from {cell(vm['taken_from'])}, which is lost"
        for vm in vms
        if _runs_since_loss(vm, missing.get(vm.get("taken_from")))
    ]
    notes += [_missing_node_note(node, vms) for node in nodes if node["status"] != "up"]
    if tags and not vms:
        return "\n".join([f"no VM has the tag {' or '.join(tags)}", *notes])
    if not vms:
        return "\n".join(["no VMs; create one with `novacron vm create`", *notes])
    extra = ["node"] if nodes else []
    extra += [column for column in ("networks", "tags") if any(vm.get(column) for vm in vms)]
    rows = [[*_vm_table_row(vm), *map(vm.get, extra)] for vm in vms]
    lines = [table((*_COLUMNS, *extra), rows)]
    return "\n".join([*lines, "", *notes] if notes else lines)


def _runs_since_loss(vm: Vm, lost: Mapping[str, Any] | None) -> bool:
    """Return whether the VM runs here because of the present loss of a node, not an earlier one."""
    if lost is None or vm["state"] != "running":
        return False
    taken_at, heard_at = vm.get("taken_at"), lost["heard_at"]
    return not (taken_at and heard_at and taken_at < heard_at - _LOSS_NOTICE_SECONDS)


def _missing_node_note(node: Mapping[str, Any], vms: list[Vm]) -> str:
    """Return the note about a node whose VMs cannot be listed now."""
    name = cell(node["name"])
    if node["status"] == "older":
        return f"{name} runs {cell(node['version'])}: its VMs can only be listed on that node"
    if node["heard_at"] is None and any(vm.get("node") == node["name"] for vm in vms):
        return f"{name} is unreachable: its VMs are shown from the cluster state"
    if node["heard_at"] is None:
        return f"{name} is unreachable: {cell(node['why'])}; its VMs are unknown"
    return f"{name} is unreachable: its VMs are shown as last seen {format_last_seen(node['heard_at'])}"


def _vm_table_row(vm: Vm) -> list[Any]:
    uptime = vm["uptime_seconds"]
    return [
        vm["name"],
        vm["state"],
        vm["cpus"],
        format_size(vm["memory_bytes"]),
        _format_address(vm),
        None if uptime is None else format_seconds(uptime),
    ]


def _format_address(vm: Vm) -> str | None:
    """Format a VM's first published port or address, with a count of the others."""
    ports = [format_port(one).replace(" ", "") for one in vm["publish"]]
    # On a guest network, the VM's own address is the one that other VMs use.
    places = [*vm["addresses"], *ports] if vm.get("networks") else ports or vm["addresses"]
    if not places:
        return None
    return f"{places[0]} +{len(places) - 1}" if len(places) > 1 else str(places[0])


def show_vm_details(args: argparse.Namespace) -> int:
    if args.yaml and args.json:
        raise ArgumentError("--yaml and --json exclude each other")
    client = client_for(args)
    vm = client.get(f"vms/{quote_segment(args.name)}", "")
    args.essence = {**vm, "uptime_seconds": None}
    if args.json:
        print(as_json(vm))
    elif args.yaml:
        _print_yaml(args, vm)
    else:
        print(
            pairs(display_fields({**_with_image_names(client, vm), **network_fields(client, vm)}))
        )
    return 0


def _print_yaml(args: argparse.Namespace, vm: Vm) -> None:
    from novacron.cli.declarative.cluster import Cluster
    from novacron.cli.declarative.vm_state import format_yaml

    with TaskRunner(argparse.Namespace(**vars(args) | {"quiet": True, "at_node": None})) as runner:
        print(format_yaml(Cluster(runner), vm), end="")


def _with_image_names(client: NodeClient, vm: Vm) -> Vm:
    """Replace the image ids in *vm* with names, where the node knows them."""
    ids = {vm["kernel"], vm["initrd"], *(disk["image"] for disk in vm["disks"])} - {None}
    names: dict[str, str] = {}
    # The second is for a VM on another node; it is slower, and older releases lack it.
    for path in ("images", "cluster/images"):
        if ids - names.keys():
            with suppress(ApiError):
                for image in client.get(path, timeout_seconds=_NAMES_TIMEOUT_SECONDS)["images"]:
                    names |= {one["id"]: image["name"] for one in image.get("copies", [image])}
    disks = [{**disk, "image": names.get(disk["image"], disk["image"])} for disk in vm["disks"]]
    boot = {field: names.get(vm[field], vm[field]) for field in ("kernel", "initrd")}
    return {"name": vm["name"], **vm, **boot, "disks": disks}


def display_fields(vm: Vm) -> dict[str, Any]:
    """Prepare a VM or image for display: format sizes and times, and drop empty fields."""
    shown: dict[str, Any] = {}
    for name, value in vm.items():
        if value in (None, "", [], {}) and name not in ("pid", "addresses"):
            continue
        shown[_LABELS.get(name, name)] = _format_field_for_display(name, value)
    return shown


_LABELS = {
    "memory_bytes": "memory",
    "uptime_seconds": "uptime",
    "size_bytes": "size",
    "used_bytes": "used",
    "limit_bytes_per_second": "limit_bandwidth",
    "replicate_seconds": "replicate",
    "possible_loss_seconds": "possible_loss",
    "sent_bytes": "last_sync",
}


def _format_live_restore(copy: Mapping[str, Any]) -> str:
    disks = ", then ".join([f"{copy['disks'][0]} ({copy['percent']} %)", *copy["disks"][1:]])
    text = f"copying {disks} from backup {copy['backup'][:8]} in {copy['target']}"
    return f"{text}; waiting: {copy['problem']}" if copy["problem"] else text


def _format_field_for_display(name: str, value: Any) -> Any:
    """Format one field of a VM or image for display: sizes, durations, times and ports."""
    if name == "publish":
        return [format_port(one) for one in value]
    if name == "description":
        return " ".join(value.split())
    if name == "nics":
        return value
    if name == "live_restore":
        return _format_live_restore(value)
    if name == "replica":
        return display_fields(value)
    if isinstance(value, list) and value and isinstance(value[0], Mapping):
        return [display_fields(one) for one in value]
    if value is None:
        return None
    if name.endswith("_bytes_per_second"):
        return f"{format_size(value)}/s"
    if name.endswith("_bytes"):
        return format_size(value)
    if name.endswith("_seconds"):
        return format_seconds(value)
    return format_time(value, precise=True) if name.endswith("_at") else value
