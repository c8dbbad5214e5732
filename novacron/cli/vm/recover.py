"""``novacron vm recover``."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, cast

from novacron.cli.calls import Start
from novacron.cli.command import Command
from novacron.cli.options import DRY_RUN, flag, one_of, option
from novacron.cli.output.tables import cell
from novacron.cli.task_progress import with_notes
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import VM

if TYPE_CHECKING:
    from novacron import responses


def _recovery(args: argparse.Namespace) -> dict[str, object]:
    return {"node_is_off": args.node_is_off, "start": not args.no_start, "forget": args.forget}


def _format_recovered(args: argparse.Namespace, task: responses.Task) -> str:
    result, name = cast("responses.RecoveryResult", task["result"]), cell(task["subject"])
    if args.forget:
        return f"{name} is no longer listed; its files are untouched"
    line = f"{name} {'is running' if result['running'] else 'is stopped'} on {cell(result['node'])}"
    if result["copied_at"]:
        line += f", from its replica of {format_time(result['copied_at'], precise=True)}"
    return with_notes(line, task)


COMMANDS = [
    Command(
        "recover - Recover a failed node's VM on another node",
        "Start a VM of a failed node on another node, from a shared pool or from its replica. The guest\nboots as after a power failure. The old node must be removed or confirmed to be off; if it\nreturns, it releases the VM.\n\n--node-is-off asserts that the host is powered off. A node that was only stopped leaves its VMs\nrunning. The option ends every wait for the node, and its lease after 12 seconds of silence.\nIt skips no lock-out by Ceph or a SAN, and no lock on a disk. If the assertion is wrong, a VM with\na replica runs twice, and two writers destroy disks that neither a lock-out nor locks protect.",
        {
            "novacron vm recover db --on node-b": "after `novacron node remove` of its node",
            "novacron vm recover db --on node-b --node-is-off": "its node may return later",
        },
        Start("POST /cluster/vms/{name}/recover", _format_recovered, _recovery),
        VM,
        option("--on NODE", "destination node (default: this node)", dest="at_node"),
        flag(
            "--node-is-off",
            "assert that the VM's host is powered off; two copies would destroy its disks",
        ),
        one_of(
            flag("--no-start", "do not start the VM"),
            flag("--forget", "only remove the VM from `vm list`; keep its files"),
        ),
        DRY_RUN,
    )
]
