"""``novacron cluster``: what the nodes share."""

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
    NodeLacksError,
    NodeRefusedError,
)
from novacron.cli.cluster import backup, setup
from novacron.cli.node.status import items_of
from novacron.cli.output.progress import seconds
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers

_VM_FIELDS = ("id", "name", "node", "state", "why", "on_node_loss", "exposed", "replica")


def register(subparsers: Subparsers) -> None:
    """Add ``cluster`` and its actions."""
    actions = add_group(
        subparsers,
        "cluster",
        "form a cluster, and look at its shared state",
        "Form a cluster, and look at the state that its nodes share and at its voters.",
        [("novacron cluster status", "who votes, and what a lost node would mean now")],
    )
    add_node_action(
        actions,
        "status",
        status,
        "who keeps the state, and what a lost node would mean",
        "Show the mode and its reason, which nodes keep the shared state, which of them leads, what the\n"
        "loss of a node would mean now, and why the other nodes do not vote.",
        [
            ("novacron cluster status", "at any node"),
            ("novacron cluster status --json | jq -r .leader", "for scripts"),
        ],
    )
    parser = add_node_action(
        actions,
        "recover",
        recover,
        "go on with the last copy of the state",
        "Have this node go on alone with what it has of the shared state, where most of the nodes that\n"
        "kept it are lost for good. Changes of the last moment before the loss may be missing. Nodes\n"
        "that come back get a new copy.",
        [
            ("novacron cluster recover --others-stay-off", "on the node that is left"),
            ("novacron cluster recover --start-over --others-stay-off", "if no node has the state"),
        ],
        {"1": "it is not needed, or would put the state at risk; nothing was changed"},
    )
    parser.add_argument(
        "--others-stay-off",
        action="store_true",
        help="your word that none of the lost nodes runs on, cut off from here",
    )
    parser.add_argument(
        "--start-over",
        action="store_true",
        help="no node has the state any more: begin a new one with this node's copy of the records",
    )
    backup.add_actions(actions)
    add_shared_options(actions)
    setup.register(actions)


def recover(args: argparse.Namespace) -> int:
    body = {"others_stay_off": args.others_stay_off}
    if args.start_over:
        # Older nodes refuse the field.
        body["start_over"] = True
    answer = client_for(args).post("cluster/recover", body)
    print(as_json(answer) if args.json else _shown(answer))
    return 0


def status(args: argparse.Namespace) -> int:
    client = client_for(args)
    answer = client.get("cluster")
    # The state is shown all the same to a caller who may not read machines, or where that fails.
    with contextlib.suppress(NodeBusyError, NodeDeniedError, NodeLacksError, NodeRefusedError):
        listed = client.get("cluster/vms")
        answer["vms"] = [
            {name: vm.get(name) for name in _VM_FIELDS}
            for vm in (*listed["vms"], *listed["elsewhere"])
            if vm.get("replica") or vm.get("on_node_loss") == "restart"
        ]
        answer["forecast"] = client.get("cluster/forecast")["nodes"]
    print(as_json(answer) if args.json else _shown(answer))
    return 0


def _shown(answer: Mapping[str, Any]) -> str:
    lines = [f"{cell(answer.get('mode'))}: {cell(answer.get('why'))}"]
    if answer.get("mode") == "gossip":
        lines.append("This node takes over no machine: one comes here only by a migration.")
    if answer.get("loss"):
        lines.append(f"If a node is lost: {cell(answer['loss'])}.")
    authority = answer.get("authority") or {}
    if authority.get("holders"):
        lines.append(f"The CA key is on {', '.join(map(cell, authority['holders']))}.")
    if authority.get("warning"):
        lines.append(f"Warning: {cell(authority['warning'])}.")
    if answer.get("next"):
        lines.append(f"Next: {cell(answer['next'])}")
    voters = items_of(answer, "voters")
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
    others = [row for row in items_of(answer, "others") if row.get("cannot_vote")]
    if others:
        lines += ["", "Nodes that cannot vote:"]
        lines += [f"  {cell(row.get('name'))}: {cell(row['cannot_vote'])}" for row in others]
    if answer.get("vms"):
        lines += ["", *_survivors(answer["vms"], answer.get("forecast", []))]
    losses = [_loss(node) for node in answer.get("forecast", []) if node["vms"]]
    return "\n".join([*lines, "", *losses] if losses else lines)


def _loss(node: Mapping[str, Any]) -> str:
    waiting = [cell(vm["name"]) for vm in node["vms"] if not vm["restarts_on"]]
    count = len(node["vms"])
    text = f"Without {cell(node['name'])}: {count - len(waiting)} of {count} VMs with fail-over restart"
    return f"{text}; not {', '.join(waiting)}." if waiting else f"{text}."


def _survivors(vms: list[Mapping[str, Any]], forecast: list[Mapping[str, Any]]) -> list[str]:
    """What the loss of its node would mean to each of the machines that are to outlive it."""
    rows, notes = [], []
    reasons = {vm["id"]: vm["why"] for node in forecast for vm in node["vms"]}
    for vm in sorted(vms, key=lambda vm: vm["name"].lower()):
        replica, loss = vm["replica"] or {}, "none"
        if replica:
            at = replica["copied_at"]
            loss = f"the last {seconds(max(0.0, time.time() - at))}" if at else "all"
        down = vm["state"] == "unknown"
        why = vm["why"] if down else vm["exposed"] or reasons.get(vm["id"])
        fate = "restarts" if vm["on_node_loss"] == "restart" and not why else "waits"
        rows.append([vm["name"], vm["node"], fate, replica.get("node"), loss])
        if why:
            waits = "waits" if down else "would wait for its node"
            notes.append(f"{cell(vm['name'])} {waits}: {cell(why)}")
        if replica.get("why"):
            notes.append(f"the replica of {cell(vm['name'])} is behind: {cell(replica['why'])}")
    return [table(("vm", "node", "without it", "replica", "possible loss"), rows), *notes]
