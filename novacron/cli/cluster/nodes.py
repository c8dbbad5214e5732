"""``novacron nodes``: list the nodes of the cluster."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.client import ResourceMissingError, client_for
from novacron.cli.client_errors import NodeBusyError
from novacron.cli.cluster.releases import older_nodes_note
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.output.condition import (
    format_headlines,
    format_reasons,
    format_storage,
    headline_essence,
    without_consequences,
    without_space,
)
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.times import format_last_seen, format_time

if TYPE_CHECKING:
    from novacron import responses


_COLUMNS = (
    *("name", "state", "condition", "seen_by", "vms"),
    *("cpu_used", "vcpus", "memory_used", "free_for_vms", "reserved"),
    *("version", "id", "address"),
)
_OPTIONAL_COLUMNS = ("address", "id", "version", "reserved", "vcpus", "seen_by")
_USAGE_COLUMNS = ("cpu_used", "memory_used")


def list_cluster_nodes(args: argparse.Namespace) -> int:
    client = client_for(args)
    try:
        response: responses.ClusterNodes = client.get("cluster/nodes")
    except (ResourceMissingError, NodeBusyError):
        # The node runs an older release, or has VMs disabled. Only a MemberView's fields are known.
        response = client.get("nodes")
    nodes = response["nodes"]
    shown, headlines = _format_node_table(nodes), response.get("headlines", [])
    # The headlines speak of the nodes that do not respond.
    present = [node for node in nodes if not node.get("outage")]
    conditions = [(node["name"], found) for node in present if (found := node.get("condition"))]
    reasons = [without_space(condition) for _, condition in conditions]
    # Usage always changes, and is no reason for --watch to print the table again.
    steady = _format_node_table(nodes, hidden=_USAGE_COLUMNS)
    args.essence = steady, headline_essence(headlines), reasons
    blocks = (
        format_headlines(headlines),
        shown,
        format_storage(conditions),
        format_reasons(
            [(name, without_consequences(name, one, headlines)) for name, one in conditions]
        ),
    )
    return print_result(args, response, "\n\n".join(filter(None, blocks)))


def _format_node_table(nodes: list[responses.ClusterNode], hidden: tuple[str, ...] = ()) -> str:
    notes = [note for node in nodes if (note := _node_note(node))] + older_nodes_note(nodes)
    # A member gets null for both; an older release omits them.
    if all(node.get("condition", True) is None for node in nodes):
        hidden = ("condition", "vms", *_USAGE_COLUMNS)
    columns = [one for one in _COLUMNS if one not in hidden]
    cells = (dict(zip(_COLUMNS, _node_row(node), strict=True)) for node in nodes)
    rows = [[row[name] for name in columns] for row in cells]
    lines = [table(columns, rows, optional=_OPTIONAL_COLUMNS)]
    return "\n".join([*lines, "", *notes] if notes else lines)


def _node_row(node: responses.ClusterNode) -> list[object]:
    vms, condition = node.get("vms"), node.get("condition")
    limit, committed = node.get("memory_limit_bytes"), node.get("memory_committed_bytes") or 0
    reserved = node.get("memory_reserved_bytes")
    seen = len(node.get("seen_by", ()))
    others = seen + len(node.get("not_seen_by", ()))
    is_absent = bool(node.get("outage"))
    running = vms and ("?" if is_absent and vms["all"] else vms["running"])
    usage = condition.get("usage") if condition and not is_absent else None
    cpus, cpus_limit = node.get("cpus"), node.get("cpus_limit")
    return [
        node["name"],
        _format_node_state(node),
        None if is_absent else condition["state"] if condition else "unknown",
        f"{seen} of {others}" if others else None,
        f"{running} of {vms['all']}" if vms else None,
        usage and _format_share(usage["cpu_percent"], cpus and 100 * cpus),
        f"{node['cpus_committed']} of {cpus_limit}" if cpus_limit and not is_absent else None,
        usage and _format_share(usage["memory_bytes"], node.get("memory_bytes")),
        None if limit is None or is_absent else format_size(max(0, limit - committed)),
        None if reserved is None or is_absent else format_size(reserved),
        node.get("version"),
        node["node_id"][:8],  # A prefix long enough to identify the node.
        node["address"],
    ]


def _format_share(used: float | None, whole: int | None) -> str | None:
    # Other programs count too, also on CPUs that this node may not use.
    return None if used is None or not whole else f"{min(1.0, used / whole):.0%}"


def _format_node_state(node: responses.ClusterNode) -> str:
    state: str = node["state"]
    if state not in ("this node", "id in use twice"):
        state = node.get("outage") or node.get("status", state).replace("older", "older release")
    return f"{state}, cordoned" if node.get("cordoned") else state


def _node_note(node: responses.ClusterNode) -> str:
    """Return the note about *node* to print below the table, or an empty string."""
    name = cell(node["name"])
    notes = [_state_note(node)]
    if taken := node.get("taken_vms"):
        places = ", ".join(f"{cell(vm)} ({cell(to)})" for vm, to in sorted(taken.items()))
        notes.append(f"VMs now running on other nodes: {places}")
    if node.get("in_doubt") and not node.get("outage"):
        notes.append(
            f"fail-over is suspended because too many nodes became unreachable at once; if the node is permanently down: novacron node remove {name}"
        )
    return "; ".join(filter(None, notes))


def _state_note(node: responses.ClusterNode) -> str:
    """Explain why *node* is absent or cordoned; return an empty string otherwise."""
    name = cell(node["name"])
    if node.get("status") == "unknown":
        heard, state = node["heard_at"], cell(node.get("outage") or "unknown")
        since = (
            f"last seen {format_last_seen(heard)}" if heard else "not seen since this node started"
        )
        if not node["seen_by"]:
            return f"{name} is {state}: {since}; no peer sees it"
        text = f"{name} is {state}: {since}; seen by {', '.join(map(cell, node['seen_by']))}"
        if node["not_seen_by"]:
            text += f", not by {', '.join(map(cell, node['not_seen_by']))}"
        return text
    if node.get("cordoned"):
        reason = f": {cell(node['reason'])}" if node["reason"] else ""
        until = f" until {format_time(node['until'])}" if node["until"] else ""
        return f"{name} is cordoned{until}{reason}"
    return ""


COMMANDS = [
    Command(
        "nodes - List the nodes of the cluster",
        "Say what has happened, if anything. Then list all known nodes, this one first, with their state,\nhow many peers are connected to them, and their running and total VMs. CPU USED and MEMORY USED are\nwhat the host really uses. VCPUS and FREE FOR VMS are what is allocated, and what is left. A node\nthat does not respond is down, stopped (by plan), or unreachable if it may be running;\nnotes below the table say which peers still see it. Below follow each node's storage,\nand the reasons for its condition, as `novacron status` shows them on that node.",
        {
            "novacron nodes": "",
            "novacron nodes --watch": "refresh until Ctrl-C",
            "novacron nodes --json": "include full ids and labels",
        },
        list_cluster_nodes,
        reach=CONNECTED_NODE,
        watch="node",
    )
]
