"""``novacron vm recover``."""

from __future__ import annotations

import argparse

from novacron.cli.actions import add_node_action, add_task_options, quote_segment
from novacron.cli.output.tables import cell
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import Task, TaskRunner, with_notes
from novacron.cli.times import format_time


def register(actions: Subparsers) -> None:
    """Add the ``vm recover`` action to the parser."""
    parser = add_node_action(
        actions,
        "recover",
        recover_vm_of_failed_node,
        "Recover a failed node's VM on another node",
        "Start a VM of a failed node on another node, from a shared pool or from its replica. The guest\nboots as after a power failure. The old node must be removed or confirmed to be off; if it\nreturns, it releases the VM.",
        [
            ("novacron vm recover db --on node-b", "after `novacron node remove` of its node"),
            ("novacron vm recover db --on node-b --node-is-off", "its node may return later"),
        ],
    )
    parser.add_argument("name", metavar="NAME", help="VM name")
    parser.add_argument(
        "--on", dest="at_node", metavar="NODE", help="destination node (default: this node)"
    )
    parser.add_argument(
        "--node-is-off",
        action="store_true",
        help="confirm that the VM's host is powered off; two copies would destroy its disks",
    )
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--no-start", action="store_true", help="do not start the VM")
    choice.add_argument(
        "--forget", action="store_true", help="only remove the VM from `vm list`; keep its files"
    )
    add_task_options(parser)


def recover_vm_of_failed_node(args: argparse.Namespace) -> int:
    def describe_recovered_vm(task: Task) -> str:
        result, name = task["result"], cell(task["subject"])
        if args.forget:
            return f"{name} is no longer listed; its files are untouched"
        line = f"{name} {'is running' if result['running'] else 'is stopped'} on {cell(result['node'])}"
        if result["copied_at"]:
            line += f", from its replica of {format_time(result['copied_at'], precise=True)}"
        return with_notes(line, task)

    path = f"cluster/vms/{quote_segment(args.name)}/recover"
    body = {"node_is_off": args.node_is_off, "start": not args.no_start, "forget": args.forget}
    with TaskRunner(args) as runner:
        return runner.run([lambda client: client.post(path, body)], describe_recovered_vm)
