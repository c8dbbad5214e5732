"""``novacron task``: list, watch and cancel background tasks."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from novacron.cli.calls import quote_segment
from novacron.cli.client import NodeClient, ResourceMissingError, client_for
from novacron.cli.cluster_wide import missing_notes, warn_missing_nodes
from novacron.cli.command import Command, Group
from novacron.cli.dry_runs import try_each
from novacron.cli.options import QUIET, argument, flag
from novacron.cli.output.failure import print_error
from novacron.cli.output.progress import format_seconds
from novacron.cli.output.result import print_note, print_result, prints_json
from novacron.cli.output.tables import cell, table
from novacron.cli.task_progress import (
    ENDED,
    EXIT_FAILED,
    SHORT_ID_LENGTH,
    TaskRunner,
    format_progress,
    succeeded,
    task_error,
    task_title,
)
from novacron.cli.times import format_time

if TYPE_CHECKING:
    from novacron import responses


def list_tasks(args: argparse.Namespace) -> int:
    response: responses.ClusterTasks = _fetch_tasks(
        client_for(args), "all" if args.all else "active"
    )
    return print_result(args, response, _format_tasks(args, response))


def _format_tasks(args: argparse.Namespace, response: responses.ClusterTasks) -> Iterator[str]:
    tasks, node = response["tasks"], []
    if elsewhere := response.get("elsewhere"):
        tasks, node = sorted([*tasks, *elsewhere], key=lambda task: -task["created_at"]), ["node"]
    if tasks:
        columns = ("id", "task", "state", "created", "duration", *node, "progress")
        rows = [_task_table_row(task, with_node=bool(node)) for task in tasks]
        yield table(columns, rows, optional=("duration", "created"), wrap_last=True)
    else:
        yield "no tasks" if args.all else "no active tasks; --all includes finished ones"
    yield from missing_notes(response, "tasks")


def _fetch_tasks(client: NodeClient, state: str) -> Any:
    """Fetch the tasks of all nodes, or only ``tasks`` of the node selected with ``--node``."""
    if not client.node:
        with suppress(ResourceMissingError):
            return client.get(f"cluster/tasks?state={state}")
    return client.get(f"tasks?state={state}")


def _task_table_row(task: responses.Task, *, with_node: bool) -> list[object]:
    started, finished, progress = task["started_at"], task["finished_at"], ""
    if error := task["error"]:
        progress = ": ".join(filter(None, (error.get("what"), error.get("why"))))
        if error.get("node"):
            progress = f"on {error['node']}: {progress}"
    if not progress and task["state"] not in ENDED:
        progress = format_progress(task).removeprefix(f"{task_title(task)}: ")
    return [
        task["id"][:SHORT_ID_LENGTH],
        task_title(task),
        task["state"],
        format_time(task["created_at"]),
        format_seconds(max(0.0, finished - started)) if started and finished else None,
        *([task.get("node", "here")] if with_node else []),
        progress,
    ]


def watch_tasks(args: argparse.Namespace) -> int:
    with TaskRunner(args) as runner:
        first_call, is_partial = runner.follower.first_call, False
        if args.ids:
            tasks: list[responses.Task] = first_call(
                lambda: [runner.client.get(f"tasks/{_quote_id(id)}", "") for id in args.ids]
            )
        else:
            active: responses.ClusterTasks = first_call(
                lambda: _fetch_tasks(runner.client, "active")
            )
            warn_missing_nodes(active, "tasks")
            is_partial = bool(active.get("missing_nodes"))
            tasks = [*active["tasks"], *active.get("elsewhere", [])]
        tasks = [runner.wait_for(task) for task in tasks]
    print_result(args, {"tasks": tasks}, () if tasks else "no active tasks")
    for task in tasks:
        if task["state"] == "cancelled" or succeeded(task):
            print_note(args, _format_state(task))
        elif not prints_json(args):
            print_error(task_error(task))
    return 0 if all(map(succeeded, tasks)) and not is_partial else EXIT_FAILED


def cancel_tasks(args: argparse.Namespace) -> int:
    client = client_for(args)
    tasks = try_each(args.ids, lambda id: client.post(f"tasks/{_quote_id(id)}/cancel", None))
    print_result(args, {"tasks": tasks}, map(_format_state, tasks))
    return 0 if len(tasks) == len(args.ids) else EXIT_FAILED


def _format_state(task: responses.Task) -> str:
    line = f"{task_title(task)} is {task['state']}"
    # A cancellation that came too late must not pass for a rollback.
    return f"{line}: {cell(error['what'])}" if (error := task["error"]) else line


def _quote_id(text: str) -> str:
    return quote_segment(text.lower())


COMMANDS = [
    Group(
        "task - List, watch and cancel background tasks",
        "Long operations run as tasks on a node. A task continues after the command that started it\nexits, and is rolled back if it fails or is cancelled. The default action is `list`. An ID may\nbe shortened to a prefix of at least four characters.",
        {
            "novacron task": "list active tasks",
            "novacron task watch 5f0c": "wait until the task ends",
            "novacron task cancel 5f0c": "cancel and roll back",
        },
        Command(
            "list - List tasks",
            "List the active tasks of all nodes. With --json, `tasks` holds those of the connected node and\n`elsewhere` those of the other nodes.",
            {
                "novacron task list --all": "include finished tasks, newest first",
                "novacron task list --node node-b": "on one node only",
            },
            list_tasks,
            flag("-a --all", "include finished tasks"),
            watch="task",
        ),
        Command(
            "watch - Watch tasks until they finish",
            "Show the progress of tasks until they finish. Ctrl-C stops watching; the tasks continue.",
            {"novacron task watch": "all active tasks"},
            watch_tasks,
            argument("TASK", "task ids (default: all active)", dest="ids", nargs="*"),
            QUIET,
            exit_codes={
                "0": "all succeeded",
                "1": "a task failed or was cancelled, or a node is unreachable",
            },
        ),
        Command(
            "cancel - Cancel tasks and roll them back",
            "Cancel tasks and wait until they are rolled back.",
            {"novacron task cancel 5f0c": ""},
            cancel_tasks,
            argument("TASK", "task ids", dest="ids", nargs="+"),
            QUIET,
        ),
        default="list",
    )
]
