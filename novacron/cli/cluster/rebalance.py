"""``novacron rebalance``: migrate VMs off overloaded nodes."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

from novacron.cli.client import client_for
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.options import TASK, flag
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.task_progress import TaskRunner

if TYPE_CHECKING:
    from novacron import responses


def rebalance_vms(args: argparse.Namespace) -> int:
    body = {"even": args.even}
    if args.dry_run:
        plan = client_for(args).post("cluster/rebalance/plan", body)
        return print_result(args, plan, lambda: _format_plan(plan, args.even), despite_quiet=True)
    with TaskRunner(args) as runner:
        return runner.run([lambda client: client.post("cluster/rebalance", body)], _format_result)


def _format_plan(plan: responses.RebalancePlan, even: bool) -> str:
    refused = _format_unmigrated_vms(plan["refused"])
    if not plan["moves"]:
        hint = "" if even else "; `novacron rebalance --even` spreads VMs evenly"
        return f"no migration would improve the balance{hint}{refused}"
    rows = [
        [
            move["vm"],
            f"{cell(move['from_node'])} {_format_node_load_change(move, 0)}",
            f"{cell(move['to_node'])} {_format_node_load_change(move, 1)}",
            f"{move['gain']:.0%}",
            f"up to {format_size(move['bytes'])}" + ("" if move["live"] else ", stopped"),
        ]
        for move in plan["moves"]
    ]
    return table(("vm", "from", "to", "gain", "cost"), rows) + refused


def _format_node_load_change(migration: responses.RebalanceMove, node: int) -> str:
    """Format the load of a migration's source (*node* 0) or destination (1), before and after."""
    return f"({migration['before'][node]:.0%} to {migration['after'][node]:.0%} full)"


def _format_unmigrated_vms(refused: Sequence[str]) -> str:
    return "".join(f"\nnot migrated: {cell(one)}" for one in refused)


def _format_result(task: responses.Task) -> str:
    result = cast("responses.RebalanceResult", task["result"])
    lines = [f"{cell(move['vm'])} migrated to {cell(move['to_node'])}" for move in result["moves"]]
    nothing = "no VM was migrated" if result.get("failed") else "nothing to migrate"
    # Failed migrations are reported as an error afterwards.
    refused = [one for one in result["refused"] if one not in result.get("failed", ())]
    return ("\n".join(lines) or nothing) + _format_unmigrated_vms(refused)


COMMANDS = [
    Command(
        "rebalance - Migrate VMs to balance the load",
        "Live-migrate VMs, one at a time, off nodes that are fuller than orchestration.fill_to, and\nseparate VMs that violate anti-affinity rules. The migration with the highest gain goes first;\nmigrations that gain less than 5 % are skipped.",
        {
            "novacron rebalance --dry-run": "show the cost and gain of each migration",
            "novacron rebalance": "",
            "novacron rebalance --even": "spread VMs evenly after adding a node",
        },
        rebalance_vms,
        flag("--even", "spread VMs evenly even if no node is overloaded"),
        flag("--dry-run", "show the plan without migrating"),
        TASK,
        exit_codes={"1": "a migration failed, or its outcome is unknown"},
        reach=CONNECTED_NODE,
    )
]
