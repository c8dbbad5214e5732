"""``novacron rebalance``: machines to other nodes, so that none is too full."""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.cli.actions import add_asking_options, add_node_action, add_task_options
from novacron.cli.client import client_for
from novacron.cli.output.progress import size
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import Task, Work


def register(subparsers: Subparsers) -> None:
    """Add ``rebalance``."""
    parser = add_node_action(
        subparsers,
        "rebalance",
        rebalance,
        "move virtual machines so that no node is too full",
        "Move virtual machines that run, one after the other, from nodes that are fuller than\n"
        "orchestration.fill_to says to others, and those apart that are to be. They go on running. First\n"
        "comes the move that gains most, and none is made that gains less than 5 %.",
        [
            ("novacron rebalance --dry-run", "what each move would cost and gain"),
            ("novacron rebalance", "make them"),
            ("novacron rebalance --even", "after a new node has come: spread all machines"),
        ],
        {"1": "a migration failed, or its outcome is unknown"},
    )
    parser.add_argument(
        "--even", action="store_true", help="spread machines evenly, also where no node is too full"
    )
    parser.add_argument("--dry-run", action="store_true", help="say what would be done, and end")
    add_task_options(parser)
    add_asking_options(parser, passed_on=False)


def rebalance(args: argparse.Namespace) -> int:
    body = {"even": args.even}
    if args.dry_run:
        plan = client_for(args).post("cluster/rebalance/plan", body)
        print(as_json(plan) if args.json else _planned(plan, args.even))
        return 0
    with Work(args) as work:
        return work.carry_out([lambda client: client.post("cluster/rebalance", body)], _done)


def _planned(plan: Mapping[str, Any], even: bool) -> str:
    if not plan["moves"]:
        hint = "" if even else "; `novacron rebalance --even` spreads machines evenly"
        return f"no move gains anything{hint}{_refused(plan['refused'])}"
    rows = [
        [
            move["vm"],
            f"{cell(move['from_node'])} {_change(move, 0)}",
            f"{cell(move['to_node'])} {_change(move, 1)}",
            f"{move['gain']:.0%}",
            f"up to {size(move['bytes'])}" + ("" if move["live"] else ", stopped"),
        ]
        for move in plan["moves"]
    ]
    return table(("vm", "from", "to", "gain", "cost"), rows) + _refused(plan["refused"])


def _change(move: Mapping[str, Any], node: int) -> str:
    return f"({move['before'][node]:.0%} to {move['after'][node]:.0%} full)"


def _refused(refused: Sequence[str]) -> str:
    return "".join(f"\nnot moved: {cell(one)}" for one in refused)


def _done(task: Task) -> str:
    result = task["result"]
    moves = [f"{cell(move['vm'])} is on {cell(move['to_node'])}" for move in result["moves"]]
    nothing = "no VM was moved" if result.get("failed") else "there was nothing to move"
    # Those that failed follow as an error.
    refused = [one for one in result["refused"] if one not in result.get("failed", ())]
    return ("\n".join(moves) or nothing) + _refused(refused)
