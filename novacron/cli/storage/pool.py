"""``novacron pool``: where disks and images lie."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_group, add_node_action, add_shared_options
from novacron.cli.client import client_for
from novacron.cli.output.progress import size
from novacron.cli.output.tables import print_answer, table
from novacron.cli.stored import Subparsers


def register(subparsers: Subparsers) -> None:
    """Add ``pool`` and its action."""
    actions = add_group(
        subparsers,
        "pool",
        "where disks and images lie",
        "The directories that disks and images lie in. The configuration names them: vm.pools, and\n"
        "vm.shared_pools for those that all nodes mount.",
        [("novacron pool", "how much room there is")],
    )
    add_node_action(
        actions,
        "list",
        list_pools,
        "list the pools",
        "List the pools, with the room they have.",
        [("novacron pool list --json", "for scripts")],
    )
    add_shared_options(actions)


def list_pools(args: argparse.Namespace) -> int:
    answer = client_for(args).get("pools")
    rows = [
        [
            pool["name"],
            size(pool["size_bytes"]),
            size(pool["free_bytes"]),
            pool["shared"],
            pool["path"],
        ]
        for pool in answer["pools"]
    ]
    return print_answer(args, answer, table(("name", "size", "free", "shared", "path"), rows))
