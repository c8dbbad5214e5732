"""``novacron cluster``: status and recovery of the cluster state."""

from __future__ import annotations

import argparse
import contextlib
import time
from collections.abc import Mapping
from typing import Any

from novacron.cli.actions import add_group, add_node_action, add_shared_options
from novacron.cli.client import client_for
from novacron.cli.client_errors import (
    NodeBusyError,
    NodeDeniedError,
    NodeRefusedError,
    ResourceMissingError,
)
from novacron.cli.cluster import backup, setup, shutdown
from novacron.cli.cluster.maintain.command import add_maintain_command
from novacron.cli.node.status import items_of
from novacron.cli.output.progress import format_seconds
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers

_VM_FIELDS = ("id", "name", "node", "state", "why", "on_node_loss", "exposed", "replica")


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron cluster`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "cluster",
        "Create, join, inspect or recover a cluster",
        "Create or join a cluster, and inspect, back up or recover the cluster state. The default action is `status`.",
        [("novacron cluster status", "show the voters and the effect of losing a node")],
    )
    add_node_action(
        actions,
        "status",
        show_cluster_status,
        "Show the quorum and fail-over readiness",
        "Show the cluster mode and its reason, the voters and the leader, the effect of losing a node,\nand why the other nodes are not voters.",
        [
            ("novacron cluster status", "run on any node"),
            ("novacron cluster status --json | jq -r .leader", "for scripts"),
        ],
    )
    parser = add_node_action(
        actions,
        "recover",
        recover_cluster_state,
        "Recover the cluster state after losing the quorum",
        "Continue with this node as the only voter, using its copy of the cluster state, after most\nvoters are permanently lost. The last changes before the loss may be missing. Nodes that\nreturn receive a new copy.",
        [
            ("novacron cluster recover --others-stay-off", "on the surviving node"),
            ("novacron cluster recover --start-over --others-stay-off", "if no node has the state"),
        ],
        {"1": "recovery is unnecessary or unsafe; nothing was changed"},
    )
    parser.add_argument(
        "--others-stay-off",
        action="store_true",
        help="confirm that the lost nodes are powered off, not just partitioned",
    )
    parser.add_argument(
        "--start-over",
        action="store_true",
        help="create a new cluster state from this node's copy of the records, if no node has the state",
    )
    backup.add_backup_commands(actions)
    add_shared_options(actions)
    shutdown.add_shutdown_command(actions)
    add_maintain_command(actions)
    setup.add_cluster_setup_commands(actions)


def recover_cluster_state(args: argparse.Namespace) -> int:
    body = {"others_stay_off": args.others_stay_off}
    if args.start_over:
        # Older nodes reject this field.
        body["start_over"] = True
    response = client_for(args).post("cluster/recover", body)
    print(as_json(response) if args.json else _format_cluster_status(response))
    return 0


def show_cluster_status(args: argparse.Namespace) -> int:
    client = client_for(args)
    response = client.get("cluster")
    # Show the status even if listing VMs is denied or fails.
    with contextlib.suppress(
        NodeBusyError, NodeDeniedError, ResourceMissingError, NodeRefusedError
    ):
        listed = client.get("cluster/vms")
        response["vms"] = [
            {name: vm.get(name) for name in _VM_FIELDS}
            for vm in (*listed["vms"], *listed["elsewhere"])
            if vm.get("replica") or vm.get("on_node_loss") == "restart"
        ]
        response["forecast"] = client.get("cluster/forecast")["nodes"]
    print(as_json(response) if args.json else _format_cluster_status(response))
    return 0


def _format_cluster_status(response: Mapping[str, Any]) -> str:
    lines = [f"{cell(response.get('mode'))}: {cell(response.get('why'))}"]
    if response.get("mode") == "gossip":
        lines.append("No VM fails over to this node; VMs arrive only by migration.")
    if response.get("loss"):
        lines.append(f"If a node is lost: {cell(response['loss'])}.")
    authority = response.get("authority") or {}
    if authority.get("holders"):
        lines.append(f"The CA key is on {', '.join(map(cell, authority['holders']))}.")
    if authority.get("warning"):
        lines.append(f"Warning: {cell(authority['warning'])}.")
    if response.get("next"):
        lines.append(f"Next: {cell(response['next'])}")
    voters = items_of(response, "voters")
    if voters:
        columns = ("node", "role", "state", "version")
        rows = [
            [
                row.get("name"),
                "leader" if row.get("leads") else row.get("role"),
                row.get("state"),
                row.get("version"),
            ]
            for row in voters
        ]
        lines += ["", table(columns, rows)]
    others = [row for row in items_of(response, "others") if row.get("cannot_vote")]
    if others:
        lines += ["", "Nodes that cannot vote:"]
        lines += [f"  {cell(row.get('name'))}: {cell(row['cannot_vote'])}" for row in others]
    if response.get("vms"):
        lines += ["", *_format_failover_vms(response["vms"], response.get("forecast", []))]
    losses = [
        _format_node_failure_forecast(node) for node in response.get("forecast", []) if node["vms"]
    ]
    return "\n".join([*lines, "", *losses] if losses else lines)


def _format_node_failure_forecast(node: Mapping[str, Any]) -> str:
    """Summarize how many of *node*'s fail-over VMs would restart elsewhere if it failed."""
    waiting = [cell(vm["name"]) for vm in node["vms"] if not vm["restarts_on"]]
    count = len(node["vms"])
    text = f"If {cell(node['name'])} fails: {count - len(waiting)} of {count} fail-over VMs restart"
    return f"{text}; cannot restart {', '.join(waiting)}." if waiting else f"{text}."


def _format_failover_vms(
    vms: list[Mapping[str, Any]], forecast: list[Mapping[str, Any]]
) -> list[str]:
    """Format what would happen to each fail-over or replicated VM if its node failed."""
    rows, notes = [], []
    reasons = {vm["id"]: vm["why"] for node in forecast for vm in node["vms"]}
    for vm in sorted(vms, key=lambda vm: vm["name"].lower()):
        replica, loss = vm["replica"] or {}, "none"
        if replica:
            at = replica["copied_at"]
            loss = f"the last {format_seconds(max(0.0, time.time() - at))}" if at else "all"
        down = vm["state"] == "unknown"
        why = vm["why"] if down else vm["exposed"] or reasons.get(vm["id"])
        fate = "restarts" if vm["on_node_loss"] == "restart" and not why else "waits"
        rows.append([vm["name"], vm["node"], fate, replica.get("node"), loss])
        if why:
            waits = "waits" if down else "would wait for its node"
            notes.append(f"{cell(vm['name'])} {waits}: {cell(why)}")
        if replica.get("why"):
            notes.append(f"the replica of {cell(vm['name'])} is behind: {cell(replica['why'])}")
    return [table(("vm", "node", "on failure", "replica", "data loss"), rows), *notes]
