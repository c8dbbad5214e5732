"""``novacron vm list`` and ``show``."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping
from typing import Any

from novacron.cli.actions import add_node_action, part
from novacron.cli.client import NodeLacksError, client_for
from novacron.cli.output.progress import seconds, size
from novacron.cli.output.tables import as_json, cell, pairs, table
from novacron.cli.stored import Subparsers
from novacron.cli.times import clock, latest
from novacron.cli.vm.create import port_text

Vm = Mapping[str, Any]

_COLUMNS = ("name", "state", "cpus", "memory", "address", "uptime")


def register(actions: Subparsers) -> None:
    listing = add_node_action(
        actions,
        "list",
        list_vms,
        "list the virtual machines",
        "List the virtual machines of all nodes of the cluster. The address is where its host publishes\n"
        "the guest, or the guest's own. A node that does not answer within a second is named, and its\n"
        "machines are shown as they were known last. With --json, `vms` are those of the node that is\n"
        "asked, and `elsewhere` those of the others.",
        [
            ("novacron vm list", "a table"),
            ("novacron vm list --watch", "kept up to date, until Ctrl-C"),
            ("novacron vm list --node node-b", "those of one node"),
            ("novacron vm list --json | jq -r '.vms[].name'", "for scripts: this node's"),
            ("novacron vm list --json | jq -r '.vms[], .elsewhere[] | .name'", "all nodes'"),
        ],
    )
    listing.add_argument("--here", action="store_true", help="only those of the node that is asked")

    show = add_node_action(
        actions,
        "show",
        show_vms,
        "show everything about a virtual machine",
        "Show everything the node knows about a virtual machine.",
        [
            ("novacron vm show web", "for people"),
            ("novacron vm show web --json | jq .state", "for scripts"),
        ],
    )
    show.add_argument("name", metavar="NAME", help="the machine")


def list_vms(args: argparse.Namespace) -> int:
    answer = _read(client_for(args).get, here=args.here or args.at_node)
    args.essence = (
        (
            [(vm["state"], vm["why"], vm["id"], _row(vm)[:5]) for vm in _all(answer)],
            [(node["name"], node["status"]) for node in answer.get("nodes", [])],
        )
        if args.watch
        else None
    )
    print(as_json(answer) if args.json else _listed(answer))
    return 0


def _read(get: Callable[[str], Any], here: object) -> Any:
    """The machines of all nodes, or with *here* of the one that is asked."""
    if not here:
        try:
            return get("cluster/vms")
        except NodeLacksError:
            # Its release is older than this command: it was upgraded and not restarted yet.
            pass
    return get("vms")


def _all(answer: Mapping[str, Any]) -> list[Vm]:
    elsewhere = answer.get("elsewhere")
    if not elsewhere:
        return list(answer["vms"])
    return sorted([*answer["vms"], *elsewhere], key=lambda vm: str(vm["name"]).lower())


def _listed(answer: Mapping[str, Any]) -> str:
    vms, nodes = _all(answer), answer.get("nodes", [])
    notes = [
        f"{cell(vm['name'])} is {cell(vm['state'])}: {cell(vm['why'])}"
        for vm in vms
        # Of those on a node that does not answer the line about the node says enough.
        if vm["why"] and (vm["state"] != "unknown" or vm.get("stranded"))
    ]
    notes += [
        f"{cell(vm['name'])}: {cell(vm['pending_rollback'])}"
        for vm in vms
        if vm.get("pending_rollback")
    ]
    missing = {node["name"] for node in nodes if node["status"] != "up"}
    notes += [
        f"{cell(vm['name'])} was taken over from {cell(vm['taken_from'])}, which is lost"
        for vm in vms
        if vm.get("taken_from") in missing
    ]
    notes += [_missing(node, vms) for node in nodes if node["status"] != "up"]
    if not vms:
        return "\n".join(["no virtual machines; `novacron vm create` makes one", *notes])
    if nodes:
        rows = [[*_row(vm), vm["node"]] for vm in vms]
        lines = [table((*_COLUMNS, "node"), rows)]
    else:
        lines = [table(_COLUMNS, [_row(vm) for vm in vms])]
    return "\n".join([*lines, "", *notes] if notes else lines)


def _missing(node: Mapping[str, Any], vms: list[Vm]) -> str:
    """A note about a node whose machines cannot be read now."""
    name = cell(node["name"])
    if node["status"] == "older":
        return f"{name} runs {cell(node['version'])}: its machines are listed there alone"
    if node["heard_at"] is None and any(vm.get("node") == node["name"] for vm in vms):
        return f"{name} does not answer: its VMs are as the cluster has them on record"
    if node["heard_at"] is None:
        return f"{name} does not answer: {cell(node['why'])}; it is not known which machines it has"
    return f"{name} does not answer: its machines are as they were {latest(node['heard_at'])}"


def _row(vm: Vm) -> list[Any]:
    uptime = vm["uptime_seconds"]
    return [
        vm["name"],
        vm["state"],
        vm["cpus"],
        size(vm["memory_bytes"]),
        _address(vm),
        None if uptime is None else seconds(uptime),
    ]


def _address(vm: Vm) -> str | None:
    """The first way to it, and how many more there are."""
    places = [port_text(one).replace(" ", "") for one in vm["publish"]] or vm["addresses"]
    if not places:
        return None
    return f"{places[0]} +{len(places) - 1}" if len(places) > 1 else str(places[0])


def show_vms(args: argparse.Namespace) -> int:
    vm = client_for(args).get(f"vms/{part(args.name)}", "")
    args.essence = {**vm, "uptime_seconds": None}
    print(as_json(vm) if args.json else pairs(readable(vm)))
    return 0


def readable(vm: Vm) -> dict[str, Any]:
    """Sizes with their units, times of the clock, and nothing that says nothing."""
    shown: dict[str, Any] = {}
    for name, value in vm.items():
        if value in (None, "", [], {}) and name not in ("pid", "addresses"):
            continue
        shown[_LABELS.get(name, name)] = _value(name, value)
    return shown


_LABELS = {
    "memory_bytes": "memory",
    "uptime_seconds": "uptime",
    "size_bytes": "size",
    "used_bytes": "used",
    "replicate_seconds": "replicate",
    "possible_loss_seconds": "possible_loss",
    "sent_bytes": "last_round",
}


def _value(name: str, value: Any) -> Any:
    if name == "publish":
        return [port_text(one) for one in value]
    if name == "replica":
        return readable(value)
    if isinstance(value, list) and value and isinstance(value[0], Mapping):
        return [readable(one) for one in value]
    if value is None:
        return None
    if name.endswith("_bytes"):
        return size(value)
    if name.endswith("_seconds"):
        return seconds(value)
    return clock(value, precise=True) if name.endswith("_at") else value
