"""``novacron nodes``: list the nodes of the cluster."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping
from typing import Any

from novacron.cli.actions import add_client_options, add_node_action
from novacron.cli.client import ResourceMissingError, client_for
from novacron.cli.client_errors import NodeBusyError
from novacron.cli.cluster.releases import older_nodes_note
from novacron.cli.output.condition import format_reasons, format_storage, without_space
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers
from novacron.cli.times import format_last_seen, format_time

Node = Mapping[str, Any]

_COLUMNS = (
    "name",
    "state",
    "condition",
    "seen_by",
    "vms",
    "free_memory",
    "mode",
    "version",
    "id",
    "address",
)
_OPTIONAL_COLUMNS = ("address", "id", "version", "mode")


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron nodes`` command to the parser."""
    parser = add_node_action(
        subparsers,
        "nodes",
        list_cluster_nodes,
        "List the nodes of the cluster",
        "List all known nodes, this one first, with their state, how many peers are connected to them,\ntheir running and total VMs, and their free memory. A node that does not respond is shown as\nunknown, not dead; notes below the table say which peers still see it. Below follow each node's\nstorage, and the reasons for its condition, as `novacron status` shows them on that node.",
        [
            ("novacron nodes", ""),
            ("novacron nodes --watch", "refresh until Ctrl-C"),
            ("novacron nodes --json", "include full ids, labels and vCPUs"),
        ],
    )
    add_client_options(parser, forwardable=False)


def list_cluster_nodes(args: argparse.Namespace) -> int:
    response = _fetch_cluster_nodes(client_for(args).get)
    nodes = response["nodes"]
    shown = _format_node_table(nodes)
    conditions = [(node["name"], node["condition"]) for node in nodes if node.get("condition")]
    args.essence = shown, [without_space(condition) for _, condition in conditions]
    blocks = (shown, format_storage(conditions), format_reasons(conditions))
    print(as_json(response) if args.json else "\n\n".join(filter(None, blocks)))
    return 0


def _fetch_cluster_nodes(get: Callable[[str], Any]) -> Any:
    try:
        return get("cluster/nodes")
    except (ResourceMissingError, NodeBusyError):
        # The node runs an older release, or has VMs disabled.
        return get("nodes")


def _format_node_table(nodes: list[Node]) -> str:
    notes = [note for node in nodes if (note := _node_note(node))] + older_nodes_note(nodes)
    lines = [table(_COLUMNS, [_node_table_row(node) for node in nodes], optional=_OPTIONAL_COLUMNS)]
    return "\n".join([*lines, "", *notes] if notes else lines)


def _node_table_row(node: Node) -> list[Any]:
    vms, limit = node.get("vms"), node.get("memory_limit_bytes")
    seen = len(node.get("seen_by", ()))
    others = seen + len(node.get("not_seen_by", ()))
    return [
        node["name"],
        _format_node_state(node),
        (node.get("condition") or {}).get("state", "unknown"),
        f"{seen} of {others}" if others else None,
        f"{vms['running']} of {vms['all']}" if vms else None,
        None if limit is None else format_size(max(0, limit - node["memory_committed_bytes"])),
        node.get("mode"),
        node.get("version"),
        # A prefix long enough to identify the node.
        str(node["node_id"])[:8],
        node["address"],
    ]


def _format_node_state(node: Node) -> str:
    if node["state"] in ("this node", "id in use twice"):
        state = str(node["state"])
    else:
        state = str(node.get("status", node["state"])).replace("older", "older release")
    return f"{state}, cordoned" if node.get("cordoned") else state


def _node_note(node: Node) -> str:
    """Return the note about *node* to print below the table, or an empty string."""
    name = cell(node["name"])
    notes = [_state_note(node)]
    if taken := node.get("taken_vms"):
        places = ", ".join(f"{cell(vm)} ({cell(to)})" for vm, to in sorted(taken.items()))
        notes.append(f"VMs now running on other nodes: {places}")
    if node.get("in_doubt"):
        notes.append(
            f"fail-over is suspended because too many nodes became unreachable at once; if the node is permanently down: novacron node remove {name}"
        )
    return "; ".join(filter(None, notes))


def _state_note(node: Node) -> str:
    """Explain why *node* is unknown or cordoned; return an empty string otherwise."""
    name = cell(node["name"])
    if node.get("status") == "unknown":
        heard = node["heard_at"]
        since = f"last seen {format_last_seen(heard)}" if heard else "never seen by this node"
        if not node["seen_by"]:
            return f"{name} is unknown: {since}; no peer sees it"
        text = f"{name} is unknown: {since}; seen by {', '.join(map(cell, node['seen_by']))}"
        if node["not_seen_by"]:
            text += f", not by {', '.join(map(cell, node['not_seen_by']))}"
        return text
    if node.get("cordoned"):
        reason = f": {cell(node['reason'])}" if node["reason"] else ""
        until = f" until {format_time(node['until'])}" if node["until"] else ""
        return f"{name} is cordoned{until}{reason}"
    return ""
