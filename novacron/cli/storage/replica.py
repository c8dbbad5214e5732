"""``novacron replica``: manage the replicas that a node holds of other nodes' VMs."""

from __future__ import annotations

import argparse

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_quiet_option,
    add_shared_options,
    add_task_options,
    quote_segment,
)
from novacron.cli.client import client_for
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, print_result, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import Task, TaskRunner, with_notes
from novacron.cli.times import format_relative, format_time
from novacron.cli.vm.arguments import parse_name


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron replica`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "replica",
        "Manage replicas of other nodes' VMs",
        "Manage the replicas that a node holds of VMs with --replicate. `novacron cluster status` shows\nwhich node holds each replica.",
        [("novacron replica list --node node-b", "list that node's replicas")],
    )
    add_node_action(
        actions,
        "list",
        list_vm_replicas,
        "List a node's replicas",
        "List the replicas that a node holds, and how old they are.",
        [("novacron replica list --json", "")],
    )
    clone = add_node_action(
        actions,
        "clone",
        create_vm_from_replica,
        "Create a VM from a replica",
        "Create a new, stopped VM from a replica, with new MAC addresses and no published ports. Use this\nto recover from the loss of a node, or to test the replica.",
        [("novacron replica clone db db-2 --node node-b", "on the node that holds it")],
    )
    delete = add_node_action(
        actions,
        "delete",
        delete_vm_replica,
        "Delete a replica",
        "Delete the replica of a VM whose node is permanently lost. For any other VM, use\n`novacron vm edit VM --replicate off`, or the next replication would recreate the replica.",
        [("novacron replica delete db --node node-b", "frees its space")],
    )
    for parser in (clone, delete):
        parser.add_argument("replica", metavar="VM", help="name or id of the replicated VM")
    clone.add_argument("new", type=parse_name, metavar="NEW", help="name of the new VM")
    add_task_options(clone)
    add_quiet_option(delete)
    add_shared_options(actions)


def list_vm_replicas(args: argparse.Namespace) -> int:
    response = client_for(args).get("replicas")
    rows = [
        [
            one["name"],
            one["id"][:8],
            one["source"],
            format_relative(one["copied_at"]),
            format_size(one["used_bytes"]),
        ]
        for one in response["replicas"]
    ]
    text = table(("vm", "id", "source", "synced", "used"), rows) if rows else "no replicas"
    return print_result(args, response, text)


def create_vm_from_replica(args: argparse.Namespace) -> int:
    def describe_cloned_vm(task: Task) -> str:
        new, at = cell(args.new), format_time(task["result"]["copied_at"], precise=True)
        line = f"created {new} from {cell(args.replica)} as of {at}; start it with `novacron vm start {new}`"
        return with_notes(line, task)

    path = f"replicas/{quote_segment(args.replica)}/clone"
    with TaskRunner(args) as runner:
        return runner.run(
            [lambda client: client.post(path, {"name": args.new})], describe_cloned_vm
        )


def delete_vm_replica(args: argparse.Namespace) -> int:
    response = client_for(args).delete(f"replicas/{quote_segment(args.replica)}")
    text = f"deleted the replica of {cell(args.replica)}"
    return print_result(args, response, text)
