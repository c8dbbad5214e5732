"""``novacron task``: list, watch and cancel background tasks."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_quiet_option,
    add_shared_options,
    quote_segment,
)
from novacron.cli.client import NodeClient, ResourceMissingError, client_for
from novacron.cli.cluster_wide import missing_notes, warn_missing_nodes
from novacron.cli.output.failure import print_error
from novacron.cli.output.progress import format_seconds
from novacron.cli.output.tables import as_json, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import (
    ENDED,
    EXIT_FAILED,
    SHORT_ID_LENGTH,
    Task,
    TaskRunner,
    format_progress,
    succeeded,
    task_error,
    task_title,
)
from novacron.cli.times import format_time
from novacron.errors import ApiError


def register(subparsers: Subparsers) -> None:
    """Add the ``novacron task`` command and its actions to the parser."""
    actions = add_group(
        subparsers,
        "task",
        "List, watch and cancel background tasks",
        "Long operations run as tasks on a node. A task continues after the command that started it\nexits, and is rolled back if it fails or is cancelled. The default action is `list`. An ID may\nbe shortened to a prefix of at least four characters.",
        [
            ("novacron task", "list active tasks"),
            ("novacron task watch 5f0c", "wait until the task ends"),
            ("novacron task cancel 5f0c", "cancel and roll back"),
        ],
    )
    listing = add_node_action(
        actions,
        "list",
        list_tasks,
        "List tasks",
        "List the active tasks of all nodes. With --json, `tasks` holds those of the connected node and\n`elsewhere` those of the other nodes.",
        [
            ("novacron task list --all", "include finished tasks, newest first"),
            ("novacron task list --node node-b", "on one node only"),
        ],
    )
    listing.add_argument("-a", "--all", action="store_true", help="include finished tasks")

    watch = add_node_action(
        actions,
        "watch",
        watch_tasks,
        "Watch tasks until they finish",
        "Show the progress of tasks until they finish. Ctrl-C stops watching; the tasks continue.",
        [("novacron task watch", "all active tasks")],
        {"0": "all succeeded", "1": "a task failed or was cancelled, or a node is unreachable"},
    )
    watch.add_argument("ids", nargs="*", metavar="TASK", help="task ids (default: all active)")
    add_quiet_option(watch)

    cancel = add_node_action(
        actions,
        "cancel",
        cancel_tasks,
        "Cancel tasks and roll them back",
        "Cancel tasks and wait until they are rolled back.",
        [("novacron task cancel 5f0c", "")],
    )
    cancel.add_argument("ids", nargs="+", metavar="TASK", help="task ids")
    add_quiet_option(cancel)
    add_shared_options(actions)


_COLUMNS = ("id", "task", "state", "created", "duration", "progress")


def list_tasks(args: argparse.Namespace) -> int:
    response = _fetch_tasks(client_for(args), "all" if args.all else "active")
    if args.json:
        print(as_json(response))
        return 0
    tasks, elsewhere = response["tasks"], response.get("elsewhere", [])
    if elsewhere:
        every = sorted([*tasks, *elsewhere], key=lambda task: -float(task["created_at"]))
        rows = [
            [*_task_table_row(task)[:-1], task.get("node", "here"), _task_table_row(task)[-1]]
            for task in every
        ]
        columns = (*_COLUMNS[:-1], "node", _COLUMNS[-1])
        print(table(columns, rows, optional=("duration", "created"), wrap_last=True))
    elif not tasks:
        print("no tasks" if args.all else "no active tasks; --all includes finished ones")
    else:
        rows = [_task_table_row(task) for task in tasks]
        print(table(_COLUMNS, rows, optional=("duration", "created"), wrap_last=True))
    for note in missing_notes(response, "tasks"):
        print(note)
    return 0


def _fetch_tasks(client: NodeClient, state: str) -> Any:
    """Fetch the tasks of all nodes, or only of the node selected with ``--node``."""
    if not client.node:
        with suppress(ResourceMissingError):
            return client.get(f"cluster/tasks?state={state}")
    return client.get(f"tasks?state={state}")


def _task_table_row(task: Task) -> list[Any]:
    started, finished = task["started_at"], task["finished_at"]
    error: Mapping[str, Any] = task["error"] or {}
    why = ": ".join(text for text in (error.get("what"), error.get("why")) if text)
    if error.get("node"):
        why = f"on {error['node']}: {why}"
    doing = (
        None
        if task["state"] in ENDED
        else format_progress(task).removeprefix(f"{task_title(task)}: ")
    )
    return [
        task["id"][:SHORT_ID_LENGTH],
        task_title(task),
        task["state"],
        format_time(task["created_at"]),
        format_seconds(max(0.0, finished - started)) if started and finished else None,
        why or doing,
    ]


def watch_tasks(args: argparse.Namespace) -> int:
    args.no_wait = False
    with TaskRunner(args) as runner:
        response: Any = {}
        if args.ids:
            tasks: list[Task] = runner.follower.first_call(
                lambda: [
                    runner.client.get(f"tasks/{_url_quote_task_id(id)}", "") for id in args.ids
                ]
            )
        else:
            response = runner.follower.first_call(lambda: _fetch_tasks(runner.client, "active"))
            warn_missing_nodes(response, "tasks")
            tasks = [*response["tasks"], *response.get("elsewhere", [])]
            if not tasks and not (args.json or args.quiet):
                print("no active tasks")
        tasks = [runner.wait_for(task) for task in tasks]
    status = _print_finished_tasks(args, tasks)
    return EXIT_FAILED if response.get("missing_nodes") else status


def cancel_tasks(args: argparse.Namespace) -> int:
    client = client_for(args)
    tasks: list[Task] = []
    for id in args.ids:
        try:
            tasks.append(client.post(f"tasks/{_url_quote_task_id(id)}/cancel", None))
        except ApiError as error:
            print_error(error)
    if args.json:
        print(as_json({"tasks": tasks}))
    elif not args.quiet:
        for task in tasks:
            print(f"{task_title(task)} is {task['state']}")
    return 0 if len(tasks) == len(args.ids) else EXIT_FAILED


def _print_finished_tasks(args: argparse.Namespace, tasks: list[Task]) -> int:
    if args.json:
        print(as_json({"tasks": tasks}))
    for task in tasks if not args.json else ():
        if task["state"] != "cancelled" and not succeeded(task):
            print_error(task_error(task))
        elif not args.quiet:
            print(f"{task_title(task)} is {task['state']}")
    return 0 if all(map(succeeded, tasks)) else EXIT_FAILED


def _url_quote_task_id(text: str) -> str:
    return quote_segment(text.lower())
