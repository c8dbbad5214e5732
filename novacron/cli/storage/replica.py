"""``novacron replica``: manage the replicas that a node holds of other nodes' VMs."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import Call, Start
from novacron.cli.client import client_for
from novacron.cli.command import Command, Group
from novacron.cli.current_project import Shorten, shortener
from novacron.cli.options import DRY_RUN, QUIET, argument
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, table
from novacron.cli.times import format_relative, format_time
from novacron.cli.vm.arguments import parse_full_name

if TYPE_CHECKING:
    from novacron import responses


def _format_replicas(args: argparse.Namespace, response: responses.ReplicaList) -> str:
    short = shortener(client_for(args), [one["name"] for one in response["replicas"]])
    rows = [_replica_row(one, short) for one in response["replicas"]]
    return table(("vm", "id", "source", "synced", "used"), rows) if rows else "no replicas"


def _replica_row(one: responses.HeldReplica, short: Shorten) -> list[object]:
    synced, used = format_relative(one["copied_at"]), format_size(one["used_bytes"])
    return [short(one["name"]), one["id"][:8], one["source"], synced, used]


def _format_clone(args: argparse.Namespace, task: responses.Task) -> str:
    new, at = cell(task["subject"]), format_time(task["result"]["copied_at"], precise=True)
    return f"created {new} from {cell(args.replica)} as of {at}; start it with `novacron vm start {new}`"


COMMANDS = [
    Group(
        "replica - Manage replicas of other nodes' VMs",
        "Manage the replicas that a node holds of VMs with --replicate. `novacron cluster status` shows\nwhich node holds each replica.",
        {"novacron replica list --node node-b": "list that node's replicas"},
        Command(
            "list - List a node's replicas",
            "List the replicas that a node holds, and how old they are.",
            {"novacron replica list --json": ""},
            Call("GET /replicas", _format_replicas),
            watch="vm",
        ),
        Command(
            "clone - Create a VM from a replica",
            "Create a new, stopped VM from a replica, with new MAC addresses and no published ports. Use this\nto recover from the loss of a node, or to test the replica.",
            {"novacron replica clone db db-2 --node node-b": "on the node that holds it"},
            Start(
                "POST /replicas/{replica}/clone",
                _format_clone,
                lambda args: {"name": args.new},
                notes=True,
            ),
            argument("VM", "name or id of the replicated VM", dest="replica"),
            argument("NEW", "name of the new VM", type=parse_full_name),
        ),
        Command(
            "delete - Delete a replica",
            "Delete the replica of a VM whose node is permanently lost. For any other VM, use\n`novacron vm edit VM --replicate off`, or the next replication would recreate the replica.",
            {"novacron replica delete db --node node-b": "frees its space"},
            Call("DELETE /replicas/{replica}", "deleted the replica of {replica}"),
            argument("VM", "name or id of the replicated VM", dest="replica"),
            QUIET,
            DRY_RUN,
        ),
        default="list",
    )
]
