"""``novacron vm place``, and where a new machine would go."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from novacron.cli.actions import add_node_action, add_task_options, part
from novacron.cli.client import client_for
from novacron.cli.output.progress import seconds, size
from novacron.cli.output.tables import as_json, cell, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import FAILED, Work
from novacron.cli.vm.migrate import moved

_FAR = 1e5
"""Seconds from which on a distance is that to a node which nothing is known about."""


def register(actions: Subparsers) -> None:
    place = add_node_action(
        actions,
        "place",
        place_vm,
        "move a virtual machine to the node that is best for it",
        "Move a virtual machine to the node where it would run best, and leave it where it is if that is\n"
        "there. With --dry-run show all nodes: the best one first, what decided, and why others will not\n"
        "do.",
        [
            ("novacron vm place db --dry-run", "where it would run best, and why"),
            ("novacron vm place db", "and move it there"),
        ],
    )
    place.add_argument("name", metavar="NAME", help="the machine")
    place.add_argument("--dry-run", action="store_true", help="say what would be done, and end")
    add_task_options(place)


def place_vm(args: argparse.Namespace) -> int:
    path = f"vms/{part(args.name)}"
    client = client_for(args)
    placement = client.get(f"{path}/place")
    if args.dry_run or placement["node"] is None:
        return show_placement(args, placement)
    if placement["node"] == client.get(path)["node"]:
        if args.json:
            print(as_json(placement))
        elif not args.quiet:
            print(
                f"{cell(placement['vm'])} stays on {cell(placement['node'])}: {reason(placement)}"
            )
        return 0
    body = {"to": placement["candidates"][0]["node_id"]}
    with Work(args) as work:
        return work.carry_out([lambda client: client.post(f"{path}/migrate", body)], moved)


def show_placement(args: argparse.Namespace, placement: Mapping[str, Any]) -> int:
    """Returns the exit status: whether any node will do."""
    if args.json:
        print(as_json(placement))
    else:
        print(readable(placement))
    return 0 if placement["node"] else FAILED


def readable(placement: Mapping[str, Any]) -> str:
    candidates = placement["candidates"]
    by = list(candidates[0]["costs"]) if candidates else []
    columns = ("node", "full", *(_COLUMNS[name] for name in by if name in _COLUMNS), "why not")
    rows: list[list[Any]] = [
        [
            one["node"],
            f"{one['share']:.0%}",
            *(_cost(name, one["costs"][name]) for name in by if name in _COLUMNS),
            "",
        ]
        for one in candidates
    ]
    blank = [""] * (len(columns) - 2)
    rows += [[one["node"], *blank, one["why"]] for one in placement["excluded"]]
    name = cell(placement["vm"])
    said = (
        f"{name} runs best on {cell(placement['node'])}: {reason(placement)}"
        if placement["node"]
        else f"no node can take {name}"
    )
    return f"{table(columns, rows, prose=True)}\n\n{said}"


_COLUMNS = {"distance": "away", "fetching": "to fetch"}
"""The criteria for a node. How full it is has a column of its own."""


def _cost(name: str, value: float) -> str:
    if name == "fetching":
        return size(value) if value else "nothing"
    if value >= _FAR:
        return "unknown"
    return seconds(value) if value else "same node"


def reason(placement: Mapping[str, Any]) -> str:
    """The deciding criterion, worded as the end of a sentence."""
    candidates = placement["candidates"]
    if len(candidates) < 2:
        return "no other node will do"
    best, second = candidates[:2]
    other = cell(second["node"])
    shares = f"{best['share']:.0%} full with it, {other} {second['share']:.0%}"
    return {
        "distance": f"it is closer to the machines it works with than {other}",
        "lifetime": f"it is expected to stay in use longer than {other} anyway",
        "fullness": f"nodes are filled one after the other as far as they may be ({shares})",
        "fetching": f"{other} would have to fetch more",
    }.get(placement["decided_by"], f"{other} is as good, and comes later by name")
