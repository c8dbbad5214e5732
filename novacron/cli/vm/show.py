"""``novacron vm list`` and ``show``."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from novacron.cli.client import NodeClient, client_for
from novacron.cli.command import Command
from novacron.cli.current_project import shortener
from novacron.cli.options import flag
from novacron.cli.output.progress import format_seconds, format_size
from novacron.cli.output.result import print_result, prints_json
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner
from novacron.cli.times import format_last_seen, format_time
from novacron.cli.vm.arguments import VM, fetch_vm
from novacron.cli.vm.check import promise_fields
from novacron.cli.vm.growth import growth_fields, pending_size
from novacron.cli.vm.network_summary import format_port, network_fields
from novacron.cli.vm.selection import TAG_FILTER, fetch_vms
from novacron.cli.vm.trial_report import trial_fields
from novacron.errors import ApiError
from novacron.parsing.project_names import DEFAULT_PROJECT

if TYPE_CHECKING:
    from novacron import responses

_COLUMNS = ("name", "state", "cpus", "memory", "address", "uptime")
_NAMES_TIMEOUT_SECONDS = 3.0
_LOSS_NOTICE_SECONDS = 60.0  # A dead node counts as heard from until its session times out.


def list_vms(args: argparse.Namespace) -> int:
    client = client_for(args)
    document, vms, nodes = fetch_vms(client, args.tags, here=args.here or args.at_node)
    if args.watch:
        states = [(vm["state"], vm["why"], vm["id"], _vm_table_row(vm)[:5]) for vm in vms]
        args.essence = states, [(node["name"], node["status"]) for node in nodes]
    return print_result(
        args, document, lambda: _format_vm_list(_with_short_names(client, vms), nodes, args.tags)
    )


def _with_short_names(
    client: NodeClient, vms: list[responses.VmSummary]
) -> list[responses.VmSummary]:
    short = shortener(client, [vm["name"] for vm in vms])
    return [
        vm | {"name": short(vm["name"]), "networks": [*map(short, vm.get("networks", ()))]}
        for vm in vms
    ]


def _format_vm_list(
    vms: list[responses.VmSummary], nodes: list[responses.NodeAnswer], tags: list[str] | None = None
) -> str:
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
        if _runs_since_loss(vm, missing.get(vm.get("taken_from") or ""))
    ]
    notes += [f"{cell(vm['name'])} gets {size}" for vm in vms if (size := pending_size(vm))]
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


def _runs_since_loss(vm: responses.VmSummary, lost: responses.NodeAnswer | None) -> bool:
    """Return whether the VM runs here because of the present loss of a node, not an earlier one."""
    if lost is None or vm["state"] != "running":
        return False
    taken_at, heard_at = vm.get("taken_at"), lost["heard_at"]
    return not (taken_at and heard_at and taken_at < heard_at - _LOSS_NOTICE_SECONDS)


def _missing_node_note(node: responses.NodeAnswer, vms: list[responses.VmSummary]) -> str:
    """Return the note about a node whose VMs cannot be listed now."""
    name = cell(node["name"])
    if node["status"] == "older":
        return f"{name} runs {cell(node['version'])}: its VMs can only be listed on that node"
    if node["heard_at"] is None and any(vm.get("node") == node["name"] for vm in vms):
        return f"{name} is unreachable: its VMs are shown from the cluster state"
    if node["heard_at"] is None:
        return f"{name} is unreachable: {cell(node['why'])}; its VMs are unknown"
    return f"{name} is unreachable: its VMs are shown as last seen {format_last_seen(node['heard_at'])}"


def _vm_table_row(vm: responses.VmSummary) -> list[object]:
    uptime = vm["uptime_seconds"]
    return [
        vm["name"],
        vm["state"],
        vm.get("running_cpus", vm["cpus"]),
        format_size(vm.get("running_memory_bytes", vm["memory_bytes"])),
        _format_address(vm),
        None if uptime is None else format_seconds(uptime),
    ]


def _format_address(vm: responses.VmSummary) -> str | None:
    """Format a VM's first published port or address, with a count of the others."""
    ports = [format_port(one).replace(" ", "") for one in vm["publish"]]
    # On a guest network, the VM's own address is the one that other VMs use.
    places = [*vm["addresses"], *ports] if vm.get("networks") else ports or vm["addresses"]
    if not places:
        return None
    return f"{places[0]} +{len(places) - 1}" if len(places) > 1 else places[0]


def show_vm_details(args: argparse.Namespace) -> int:
    if args.yaml and prints_json(args):
        raise ArgumentError("--yaml and --json exclude each other")
    client = client_for(args)
    vm = fetch_vm(client, args.name)
    verdicts = [(one["kind"], one["subject"], one["holds"]) for one in vm.get("promises", ())]
    args.essence = {**vm, "uptime_seconds": None, "promises": verdicts}
    return print_result(
        args, vm, lambda: _format_yaml(args, vm) if args.yaml else _format_vm(client, vm)
    )


def _format_yaml(args: argparse.Namespace, vm: responses.Vm) -> str:
    from novacron.cli.declarative.cluster import Cluster
    from novacron.cli.declarative.vm_export import format_yaml

    with TaskRunner(argparse.Namespace(**vars(args) | {"quiet": True, "at_node": None})) as runner:
        return format_yaml(Cluster(runner), vm).removesuffix("\n")


def _format_vm(client: NodeClient, vm: responses.Vm) -> str:
    fields = _with_image_names(client, vm) | network_fields(client, vm) | growth_fields(vm)
    return pairs(display_fields(fields | promise_fields(vm) | trial_fields(vm)))


def _with_image_names(client: NodeClient, vm: responses.Vm) -> dict[str, object]:
    """Replace the image ids in *vm* with names, where the node knows them."""
    ids = {vm["kernel"], vm["initrd"], *(disk["image"] for disk in vm["disks"])} - {None}
    names: dict[str | None, str] = {one["id"]: one["name"] for one in vm.get("images", ())}
    # Up to release b6d326f0, only the lists have them. The second is for a VM on another node.
    for path in ("images", "cluster/images"):
        if ids - names.keys():
            with suppress(ApiError):
                listed: responses.ClusterImageList = client.get(
                    path, timeout_seconds=_NAMES_TIMEOUT_SECONDS
                )
                for image in listed["images"]:
                    names |= {one["id"]: image["name"] for one in image.get("copies", [image])}
    disks = [{**disk, "image": names.get(disk["image"], disk["image"])} for disk in vm["disks"]]
    boot = {field: names.get(vm[field], vm[field]) for field in ("kernel", "initrd")}
    return {"name": vm["name"], **vm, **boot, "disks": disks, "images": None}


def display_fields(vm: Mapping[str, object]) -> dict[str, Any]:
    """Prepare a VM or image for display: format sizes and times, and drop empty fields."""
    shown: dict[str, Any] = {}
    for name, value in vm.items():
        if value in (None, "", [], {}) and name not in ("pid", "addresses"):
            continue
        if name in ("config_drive", "password_in_seed") and not vm.get("config_drive"):
            continue
        if (name, value) == ("project", DEFAULT_PROJECT):
            continue
        if name in ("uuid", "mac_addresses"):  # guest_uuid and the NICs show the same.
            continue
        shown[_LABELS.get(name, name)] = _format_field_for_display(name, value)
    return shown


_LABELS = {
    "memory_bytes": "memory",
    "max_memory_bytes": "max_memory",
    "running_memory_bytes": "running_memory",
    "uptime_seconds": "uptime",
    "size_bytes": "size",
    "used_bytes": "used",
    "limit_bytes_per_second": "limit_bandwidth",
    "replicate_seconds": "replicate",
    "possible_loss_seconds": "possible_loss",
    "sent_bytes": "last_sync",
    "guest_uuid": "uuid",
}


def _format_live_restore(copy: responses.LiveRestoreView) -> str:
    disks = ", then ".join([f"{copy['disks'][0]} ({copy['percent']} %)", *copy["disks"][1:]])
    text = f"copying {disks} from backup {copy['backup'][:8]} in {copy['target']}"
    return f"{text}; waiting: {copy['problem']}" if copy["problem"] else text


def _format_live_import(copy: responses.LiveImportView) -> str:
    origin = f"{copy['source']}:{copy['vm']}"
    if copy["halted"]:
        return f"halted, from {origin}: {copy['halted']}; {copy['remedy']}"
    if copy["trial"]:
        text = f"a trial, which reads its disks from {origin}"
    else:
        first = f"{copy['disks'][0]} ({copy['percent']} %, {format_size(copy['copied_bytes'])})"
        text = f"copying {', then '.join([first, *copy['disks'][1:]])} from {origin}"
        if limit := copy["limit_bytes_per_second"]:
            text += f", limited to {format_size(limit)}/s"
    return f"{text}; waiting: {copy['problem']}" if copy["problem"] else text


def _format_field_for_display(name: str, value: Any) -> Any:
    """Format one field of a VM or image for display: sizes, durations and times."""
    if name == "description":
        return " ".join(value.split())
    if name == "nics":
        return value
    if name == "live_restore":
        return _format_live_restore(value)
    if name == "live_import":
        return _format_live_import(value)
    if name in ("replica", "defaults"):
        return display_fields(value)
    if isinstance(value, list) and value and isinstance(value[0], Mapping):
        return [display_fields(one) for one in value]
    if value is None:
        return None
    if name.endswith("_bytes_per_second"):
        return f"{format_size(value)}/s"
    if name.endswith("_bytes") and not isinstance(value, str):
        return format_size(value)
    if name.endswith("_seconds"):
        return format_seconds(value)
    return format_time(value, precise=True) if name.endswith("_at") else value


COMMANDS = [
    Command(
        "list - List VMs",
        "List the VMs of all nodes. ADDRESS is the address on a guest network, or else the first published\nport, or else the guest's own address.\nA node that does not respond within a second is reported, and its VMs are shown with their last\nknown state. With --json, `vms` holds the connected node's VMs and `elsewhere` the others.",
        {
            "novacron vm list --watch": "refresh until Ctrl-C",
            "novacron vm list --node node-b": "on one node only",
            "novacron vm list --tag prod --node node-b": "those with a tag there",
            "novacron vm list --json | jq -r '.vms[], .elsewhere[] | .name'": "names on all nodes",
        },
        list_vms,
        flag("--here", "only the connected node's VMs"),
        TAG_FILTER,
        watch="vm",
    ),
    Command(
        "show - Show the details of a VM",
        "Show a VM's settings and state, and whether what was asked for it holds.",
        {"novacron vm show web": "", "novacron vm show web --json | jq .state": "for scripts"},
        show_vm_details,
        VM,
        flag("--yaml", "print a file for `novacron apply`"),
        watch="vm",
    ),
]
