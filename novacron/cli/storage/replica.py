"""``novacron replica``: the copies that a node holds of other nodes' machines."""

from __future__ import annotations

import argparse

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_quiet_option,
    add_shared_options,
    add_task_options,
    part,
)
from novacron.cli.client import client_for
from novacron.cli.output.progress import size
from novacron.cli.output.tables import cell, print_answer, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import Task, Work
from novacron.cli.times import ago, clock
from novacron.cli.vm.arguments import name


def register(subparsers: Subparsers) -> None:
    """Add ``replica`` and its actions."""
    actions = add_group(
        subparsers,
        "replica",
        "copies of other nodes' virtual machines",
        "The copies that a node holds of machines with --replicate. `novacron cluster status` says\n"
        "which node holds which.",
        [("novacron replica list --node node-b", "what that node holds")],
    )
    add_node_action(
        actions,
        "list",
        list_replicas,
        "list the replicas of a node",
        "List the replicas that a node holds, and how old they are.",
        [("novacron replica list --json", "for scripts")],
    )
    clone = add_node_action(
        actions,
        "clone",
        clone_replica,
        "make a new machine from a replica",
        "Make a new, stopped machine from a replica, with network addresses of its own and without\n"
        "published ports: to go on after the loss of a node, or to see whether the replica is good.",
        [("novacron replica clone db db-2 --node node-b", "on the node that holds it")],
    )
    delete = add_node_action(
        actions,
        "delete",
        delete_replica,
        "delete a replica",
        "Delete the replica of a machine whose node is gone for good. For any other machine use\n"
        "`novacron vm edit VM --replicate off`: its next round would make the replica anew.",
        [("novacron replica delete db --node node-b", "frees its space")],
    )
    for parser in (clone, delete):
        parser.add_argument("replica", metavar="VM", help="name or id of the machine that it is of")
    clone.add_argument("new", type=name, metavar="NEW", help="the new machine's name")
    add_task_options(clone)
    add_quiet_option(delete)
    add_shared_options(actions)


def list_replicas(args: argparse.Namespace) -> int:
    answer = client_for(args).get("replicas")
    rows = [
        [one["name"], one["id"][:8], one["source"], ago(one["copied_at"]), size(one["used_bytes"])]
        for one in answer["replicas"]
    ]
    text = table(("vm", "id", "from", "copied", "used"), rows) if rows else "no replicas"
    return print_answer(args, answer, text)


def clone_replica(args: argparse.Namespace) -> int:
    def said(task: Task) -> str:
        new, at = cell(args.new), clock(task["result"]["copied_at"], precise=True)
        return f"{new} is {cell(args.replica)} as of {at}; `novacron vm start {new}` starts it"

    path = f"replicas/{part(args.replica)}/clone"
    with Work(args) as work:
        return work.carry_out([lambda client: client.post(path, {"name": args.new})], said)


def delete_replica(args: argparse.Namespace) -> int:
    answer = client_for(args).delete(f"replicas/{part(args.replica)}")
    text = f"the replica of {cell(args.replica)} is deleted"
    return print_answer(args, answer, text)
