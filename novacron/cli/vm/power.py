"""``novacron vm start``, ``stop``, ``restart``, ``pause``, ``resume`` and ``delete``."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from novacron.cli.actions import add_node_action, add_quiet_option, add_task_options, quote_segment
from novacron.cli.client import NodeClient, client_for
from novacron.cli.manual import yield_abbreviations
from novacron.cli.output.failure import print_error
from novacron.cli.output.tables import as_json, cell
from novacron.cli.stored import Subparsers, parse_duration
from novacron.cli.task_progress import EXIT_FAILED, Task, TaskRunner, with_notes
from novacron.errors import ApiError

_FORCE_HELP = "power off immediately, without a guest shutdown"


def register(actions: Subparsers) -> None:
    """Add the power actions (``vm start``, ``stop``, ``pause``, ``delete`` and others)."""
    _add_power_subcommand(
        actions, "start", "Start VMs", "Start VMs and wait until they run.", "is running", "web db"
    )
    stop = _add_power_subcommand(
        actions,
        "stop",
        "Stop VMs",
        "Ask the guests to shut down, and wait until they have. A guest that does not shut down in time\nkeeps running, and the command reports this.",
        "is stopped",
        "web db",
    )
    stop.add_argument("-f", "--force", action="store_true", help=_FORCE_HELP)
    stop.add_argument(
        "-t",
        "--timeout",
        type=parse_duration,
        default=None,
        metavar="TIME",
        help="guest shutdown timeout: 90s, 5m (default: 60s)",
    )
    restart = _add_power_subcommand(
        actions,
        "restart",
        "Restart VMs",
        "Shut the guests down and start them again, applying pending `novacron vm edit` changes.",
        "was restarted",
        "web",
    )
    restart.add_argument("-f", "--force", action="store_true", help=_FORCE_HELP)
    delete = _add_power_subcommand(
        actions,
        "delete",
        "Delete VMs permanently",
        "Delete VMs with their disks and snapshots. Deleting a running VM requires --force.",
        "was deleted",
        "web",
    )
    delete.add_argument("-f", "--force", action="store_true", help="delete even a running VM")
    yield_abbreviations(
        delete.add_argument("--trash", action="store_true", help="keep the disks in the trash")
    )

    for name, help, description in (
        ("pause", "Pause VMs", "Pause VMs. They keep their memory and use no CPU time."),
        ("resume", "Resume paused VMs", "Resume VMs from where they were paused."),
    ):
        action = add_node_action(
            actions, name, pause_or_resume_vms, help, description, [(f"novacron vm {name} web", "")]
        )
        action.add_argument("names", nargs="+", metavar="NAME", help="VM names")
        add_quiet_option(action)


def _add_power_subcommand(
    actions: Subparsers, name: str, help: str, description: str, done: str, example: str
) -> argparse.ArgumentParser:
    parser = add_node_action(
        actions,
        name,
        partial(_start_stop_restart_or_delete_vms, done=done),
        help,
        description,
        [(f"novacron vm {name} {example}", "")],
    )
    parser.add_argument("names", nargs="+", metavar="NAME", help="VM names")
    add_task_options(parser)
    return parser


def _start_stop_restart_or_delete_vms(args: argparse.Namespace, *, done: str) -> int:
    def request_power_action(name: str, client: NodeClient) -> Any:
        path = f"vms/{quote_segment(name)}"
        if args.action == "delete":
            trash = "&trash=true" if args.trash else ""
            return client.delete(f"{path}?force={'true' if args.force else 'false'}{trash}")
        body = {
            option: value
            for option in ("force", "timeout")
            if (value := getattr(args, option, None)) is not None
        }
        return client.post(f"{path}/{args.action}", body or None)

    def describe_power_result(task: Task) -> str:
        """Return the result line of a finished VM start, stop, restart or delete task."""
        return with_notes(f"{cell(task['subject'])} {done}", task)

    starts: list[Callable[[NodeClient], Any]] = [
        partial(request_power_action, name) for name in args.names
    ]
    with TaskRunner(args) as runner:
        return runner.run(starts, describe_power_result, several=True)


def pause_or_resume_vms(args: argparse.Namespace) -> int:
    client = client_for(args)
    vms: list[Mapping[str, Any]] = []
    for name in args.names:
        try:
            vms.append(client.post(f"vms/{quote_segment(name)}/{args.action}", None))
        except ApiError as error:
            print_error(error)
    if args.json:
        print(as_json({"vms": vms}))
    elif not args.quiet:
        for vm in vms:
            print(f"{cell(vm['name'])} is {cell(vm['state'])}")
    return 0 if len(vms) == len(args.names) else EXIT_FAILED
