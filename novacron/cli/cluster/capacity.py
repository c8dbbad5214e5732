"""``novacron node``: capacity, cordon, drain and removal."""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_quiet_option,
    add_shared_options,
    add_task_options,
    quote_segment,
)
from novacron.cli.client import client_for
from novacron.cli.cluster import stop_guests
from novacron.cli.cluster_wide import warn
from novacron.cli.output.progress import format_estimate, format_size
from novacron.cli.output.tables import as_json, cell, pairs, print_result, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import EXIT_FAILED, Task, TaskRunner
from novacron.cli.times import format_time, parse_future_time


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron node`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "node",
        "Show capacity; cordon, drain or remove a node",
        "Show a node's capacity and control whether it accepts new VMs. NODE is any node listed by\n`novacron nodes` (default: the local node). The default action is `capacity`. For the node's\nstate, use `novacron status`.",
        [
            ("novacron node cordon --reason 'new disks' --until 18:00", "accept no new VMs"),
            ("novacron node drain node-b", "migrate its VMs to other nodes"),
            ("novacron node remove node-c", "remove a permanently lost node"),
        ],
    )
    capacity = add_node_action(
        actions,
        "capacity",
        show_node_capacity,
        "Show a node's capacity",
        "Show the node's memory and vCPU limits, how much is allocated to VMs, and the hypervisor.",
        [("novacron node capacity --json", "")],
    )
    _add_node_argument(capacity)
    cordon = add_node_action(
        actions,
        "cordon",
        cordon_node,
        "Stop placing new VMs on a node",
        "Stop placing new VMs on a node. The cordon survives restarts. Existing VMs keep running.",
        [
            ("novacron node cordon --reason 'new memory on Friday'", "record a reason"),
            ("novacron node cordon node-b --until 18:00", "uncordon automatically"),
        ],
    )
    _add_node_argument(cordon)
    cordon.add_argument("--reason", default="", metavar="TEXT", help="reason for the cordon")
    cordon.add_argument(
        "--until",
        type=parse_future_time,
        metavar="TIME",
        help="when to uncordon automatically: 18:00, 2h, 2026-12-24 18:00 (default: never)",
    )
    add_quiet_option(cordon)
    uncordon = add_node_action(
        actions,
        "uncordon",
        uncordon_node,
        "Allow new VMs on a node again",
        "Allow new VMs on a cordoned node again.",
        [("novacron node uncordon", "after maintenance")],
    )
    _add_node_argument(uncordon)
    add_quiet_option(uncordon)
    drain = add_node_action(
        actions,
        "drain",
        drain_node,
        "Migrate all VMs to other nodes",
        "Cordon a node and migrate each of its VMs to the best other node. Running VMs are migrated\nlive. VMs that cannot be migrated stay and are listed. Gateways of private networks are handed\nto other nodes first. With three or more voters, it warns if stopping the node would cost the quorum.",
        [
            ("novacron node drain --dry-run", "show each VM's destination"),
            ("novacron node drain --reason 'new memory'", "before host maintenance"),
        ],
    )
    _add_node_argument(drain)
    drain.add_argument("--to", metavar="NODE", help="migrate all VMs to this node")
    drain.add_argument("--reason", default="", metavar="TEXT", help="reason for the drain")
    drain.add_argument(
        "--for-shutdown",
        action="store_true",
        help="migrate only running VMs with --on-host-shutdown migrate; they return when the node restarts",
    )
    drain.add_argument("--dry-run", action="store_true", help="show the plan without migrating")
    add_task_options(drain)
    undrain = add_node_action(
        actions,
        "undrain",
        undrain_node,
        "Uncordon a node and migrate its VMs back",
        "Allow new VMs on the node again, and migrate back the VMs that the drain moved.",
        [("novacron node undrain", "after maintenance")],
    )
    _add_node_argument(undrain)
    add_task_options(undrain)
    remove = add_node_action(
        actions,
        "remove",
        remove_node,
        "Remove a permanently lost node",
        "Remove a node from the cluster, on all nodes. Its fail-over VMs restart elsewhere, and a spare\nnode replaces it as a voter: immediately if you run this on a voter, otherwise after ten\nminutes. A node that is still reachable cannot be removed: drain and stop it first.",
        [("novacron node remove node-c", "after a permanent host failure")],
    )
    remove.add_argument("node", metavar="NODE", help="node name or id")
    add_quiet_option(remove)
    add_shared_options(actions, forwardable=False)
    stop_guests.add_stop_guests_command(actions)


def _add_node_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "node", nargs="?", metavar="NODE", help="node name or id (default: the connected node)"
    )


def _node_path(args: argparse.Namespace, path: str) -> str:
    """Return the API path that routes *path* to the selected node."""
    return f"nodes/{quote_segment(args.node)}/{path}" if args.node else path


def _node_display_name(args: argparse.Namespace) -> str:
    return cell(args.node) if args.node else "this node"


def remove_node(args: argparse.Namespace) -> int:
    response = client_for(args).delete(f"cluster/nodes/{quote_segment(args.node)}")
    fates = response.get("fates", [])
    vm_lines = "".join(f"{_describe_vm_after_node_removal(vm)}\n" for vm in fates)
    if others := sorted(set(response["vms"]) - {vm["name"] for vm in fates}):
        vm_lines += f"VMs that have not failed over: {cell(others)}\n"
    text = (
        f"Removed node {cell(response['name'])}\n{vm_lines}"
        "The node rejoins if it is started again. To prevent that: "
        f"novacron certificate revoke {cell(response['node_id'])}"
    )
    return print_result(args, response, text)


def _describe_vm_after_node_removal(vm: Mapping[str, Any]) -> str:
    """Return a line saying whether a removed node's VM is lost, fails over or is recoverable."""
    name = cell(vm["name"])
    if vm["fate"] == "lost":
        return f"{name} was lost with the node: {cell(vm['why'])}"
    if vm["fate"] == "restarts":
        return f"{name} will fail over; `novacron vm list` shows its new node or why it is waiting"
    return f"{name} can be recovered: novacron vm recover {name} --on NODE"


def drain_node(args: argparse.Namespace) -> int:
    body = {"to": args.to, "reason": args.reason}
    if args.for_shutdown:
        body["for_shutdown"] = True
    if args.dry_run:
        plan = client_for(args).post(_node_path(args, "node/drain/plan"), body)
        if args.json:
            print(as_json(plan))
        else:
            print(_format_drain_plan(plan["moves"]) + _format_gateways(plan, "goes to"))
            _print_warning(plan)
        moves = (*plan["moves"], *plan.get("gateways", ()))
        return 0 if all(move["node"] for move in moves) else EXIT_FAILED
    with TaskRunner(args) as runner:
        status = runner.run(
            [lambda client: client.post(_node_path(args, "node/drain"), body)],
            lambda task: (
                f"{_node_display_name(args)} is drained: {_format_migrated_vms(task['result']['moved'])}"
                + _format_gateways(task["result"], "is now on")
            ),
        )
    for task in runner.ended:
        _print_warning(task["result"] or {})
    return status


def _print_warning(drain: Mapping[str, Any]) -> None:
    """Print the warning of a drain's plan or result, even with --quiet."""
    if drain.get("warning"):
        warn(f"warning: {drain['warning']}")


def _format_gateways(drain: Mapping[str, Any], verb: str) -> str:
    """Format the gateways in a drain's plan or result, each on a new line."""
    return "".join(
        f"\nthe gateway of {cell(one['network'])} "
        + (f"{verb} {cell(one['node'])}" if one["node"] else "stays")
        + (f": {cell(one['why'])}" if one["why"] else "")
        for one in drain.get("gateways", ())
    )


def _format_drain_plan(migrations: Sequence[Mapping[str, Any]]) -> str:
    if not migrations:
        return "no VMs on this node"
    rows = [
        [move["vm"], move["node"] or "stays", _format_migration_time([move]), move["why"]]
        for move in migrations
    ]
    text = table(("vm", "destination", "duration", "reason"), rows, wrap_last=True)
    placed = [move for move in migrations if move["node"]]
    total = _format_migration_time(placed) if len(placed) > 1 else None
    return f"{text}\ntotal: {total}" if total else text


def _format_migration_time(migrations: Sequence[Mapping[str, Any]]) -> str | None:
    """Format the estimated total duration of *migrations*; None if one has no estimate."""
    if any(move.get("seconds_high") is None for move in migrations):
        return None
    return format_estimate(
        *(sum(move[end] for move in migrations) for end in ("seconds_low", "seconds_high"))
    )


def _format_migrated_vms(names: Sequence[str]) -> str:
    return f"migrated {', '.join(map(cell, names))}" if names else "no VMs to migrate"


def undrain_node(args: argparse.Namespace) -> int:
    def describe_undrained_node(task: Task) -> str:
        line = f"{_node_display_name(args)} accepts new VMs"
        # Earlier releases do not report these.
        returned = (task["result"] or {}).get("returned")
        if returned is None:
            return line
        return f"{line}; migrated back: {cell(returned) if returned else 'no VMs'}"

    with TaskRunner(args) as runner:
        return runner.run(
            [lambda client: client.post(_node_path(args, "node/undrain"), None)],
            describe_undrained_node,
        )


def cordon_node(args: argparse.Namespace) -> int:
    body = {"reason": args.reason} | ({"until": args.until} if args.until else {})
    response = client_for(args).post(_node_path(args, "node/cordon"), body)
    undo = f"`novacron node uncordon{' ' + cell(args.node) if args.node else ''}`"
    ends = f" until {format_time(args.until)}" if args.until else ""
    return print_result(
        args, response, f"{_node_display_name(args)} is cordoned{ends}; undo with {undo}"
    )


def uncordon_node(args: argparse.Namespace) -> int:
    response = client_for(args).post(_node_path(args, "node/uncordon"), None)
    return print_result(args, response, f"{_node_display_name(args)} accepts new VMs")


def show_node_capacity(args: argparse.Namespace) -> int:
    response = client_for(args).get(_node_path(args, "node/capacity"), "")
    print(as_json(response) if args.json else pairs(_format_capacity_fields(response)))
    return 0


def _format_capacity_fields(capacity: Mapping[str, Any]) -> dict[str, str]:
    qemu = capacity["qemu"]
    why = f": {qemu['why']}" if qemu["why"] else ""
    fields = {
        "memory": f"{format_size(capacity['memory_committed_bytes'])} of {format_size(capacity['memory_limit_bytes'])} "
        f"allocated (host has {format_size(capacity['memory_bytes'])})",
        "vCPUs": f"{capacity['cpus_committed']} of {capacity['cpus_limit']} allocated "
        f"(host has {capacity['cpus']})",
        "hypervisor": f"QEMU {qemu['version']} ({qemu['path']}), {qemu['accelerator']}{why}"
        if qemu["version"]
        else f"no QEMU{why}",
    }
    if capacity["cordoned"]:
        reason = f": {capacity['reason']}" if capacity["reason"] else ""
        until = f" until {format_time(capacity['until'])}" if capacity.get("until") else ""
        fields["cordoned"] = f"no new VMs{until}{reason}"
    return fields
