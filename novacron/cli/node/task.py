"""``novacron task``: what a node is doing, and has done."""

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
    part,
)
from novacron.cli.client import NodeClient, NodeLacksError, client_for
from novacron.cli.cluster_wide import missing_notes, warn_of_missing
from novacron.cli.output.failure import print_error
from novacron.cli.output.progress import seconds
from novacron.cli.output.tables import as_json, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import (
    ENDED,
    FAILED,
    SHORT_ID,
    Task,
    Work,
    failure,
    succeeded,
    title,
    words,
)
from novacron.cli.times import clock
from novacron.errors import ApiError


def register(subparsers: Subparsers) -> None:
    """Add ``task`` and its actions."""
    actions = add_group(
        subparsers,
        "task",
        "what nodes are doing: list, watch, cancel",
        "What takes longer than a moment is a task of a node: it goes on without the command that\n"
        "started it, and what a failed or cancelled one has made is taken back. Without an action it\n"
        "lists. An ID may be cut to its first four or more characters.",
        [
            ("novacron task", "those under way"),
            ("novacron task watch 5f0c", "until it has ended"),
            ("novacron task cancel 5f0c", "end it, and take back what it made"),
        ],
    )
    listing = add_node_action(
        actions,
        "list",
        list_tasks,
        "list the tasks",
        "List the tasks under way on all nodes. With --json, `tasks` are those of the node that is asked,\n"
        "and `elsewhere` those of the others.",
        [
            ("novacron task list --all", "also those that ended, newest first"),
            ("novacron task list --node node-b", "those of one node"),
        ],
    )
    listing.add_argument("-a", "--all", action="store_true", help="also those that have ended")

    watch = add_node_action(
        actions,
        "watch",
        watch_tasks,
        "watch tasks until they end",
        "Show how far tasks are until they have ended. Ctrl-C stops the watching, not the tasks.",
        [("novacron task watch", "all that are under way")],
        {
            "0": "all of them are done",
            "1": "one failed or was cancelled, or a node could not be asked",
        },
    )
    watch.add_argument("ids", nargs="*", metavar="TASK", help="which (default: all under way)")
    add_quiet_option(watch)

    cancel = add_node_action(
        actions,
        "cancel",
        cancel_tasks,
        "cancel tasks, and take back what they made",
        "Cancel tasks. It returns when what they had made is taken back.",
        [("novacron task cancel 5f0c", "as if it had not been started")],
    )
    cancel.add_argument("ids", nargs="+", metavar="TASK", help="the tasks' ids")
    add_quiet_option(cancel)
    add_shared_options(actions)


_COLUMNS = ("id", "task", "state", "created", "took", "progress")


def list_tasks(args: argparse.Namespace) -> int:
    answer = _read(client_for(args), "all" if args.all else "active")
    if args.json:
        print(as_json(answer))
        return 0
    tasks, elsewhere = answer["tasks"], answer.get("elsewhere", [])
    if elsewhere:
        every = sorted([*tasks, *elsewhere], key=lambda task: -float(task["created_at"]))
        rows = [[*_row(task)[:-1], task.get("node", "here"), _row(task)[-1]] for task in every]
        columns = (*_COLUMNS[:-1], "node", _COLUMNS[-1])
        print(table(columns, rows, least=("took", "created"), prose=True))
    elif not tasks:
        print("no tasks" if args.all else "no tasks under way; --all lists those that ended")
    else:
        rows = [_row(task) for task in tasks]
        print(table(_COLUMNS, rows, least=("took", "created"), prose=True))
    for note in missing_notes(answer, "tasks"):
        print(note)
    return 0


def _read(client: NodeClient, state: str) -> Any:
    """The tasks of all nodes, or of the one that is to answer."""
    if not client.node:
        with suppress(NodeLacksError):
            return client.get(f"cluster/tasks?state={state}")
    return client.get(f"tasks?state={state}")


def _row(task: Mapping[str, Any]) -> list[Any]:
    started, finished = task["started_at"], task["finished_at"]
    error = task["error"] or {}
    why = ": ".join(text for text in (error.get("what"), error.get("why")) if text)
    doing = None if task["state"] in ENDED else words(task).removeprefix(f"{title(task)}: ")
    return [
        task["id"][:SHORT_ID],
        title(task),
        task["state"],
        clock(task["created_at"]),
        seconds(max(0.0, finished - started)) if started and finished else None,
        why or doing,
    ]


def watch_tasks(args: argparse.Namespace) -> int:
    args.no_wait = False
    with Work(args) as work:
        answer: Any = {}
        if args.ids:
            tasks: list[Task] = work.follower.first(
                lambda: [work.client.get(f"tasks/{_id(id)}", "") for id in args.ids]
            )
        else:
            answer = work.follower.first(lambda: _read(work.client, "active"))
            warn_of_missing(answer, "tasks")
            tasks = [*answer["tasks"], *answer.get("elsewhere", [])]
            if not tasks and not (args.json or args.quiet):
                print("no tasks under way")
        tasks = [work.end_of(task) for task in tasks]
    status = _print_ended(args, tasks)
    return FAILED if answer.get("missing_nodes") else status


def cancel_tasks(args: argparse.Namespace) -> int:
    client = client_for(args)
    tasks: list[Task] = []
    for id in args.ids:
        try:
            tasks.append(client.post(f"tasks/{_id(id)}/cancel", None))
        except ApiError as error:
            print_error(error)
    if args.json:
        print(as_json({"tasks": tasks}))
    elif not args.quiet:
        for task in tasks:
            print(f"{title(task)} is {task['state']}")
    return 0 if len(tasks) == len(args.ids) else FAILED


def _print_ended(args: argparse.Namespace, tasks: list[Task]) -> int:
    if args.json:
        print(as_json({"tasks": tasks}))
    for task in tasks if not args.json else ():
        if task["state"] != "cancelled" and not succeeded(task):
            print_error(failure(task))
        elif not args.quiet:
            print(f"{title(task)} is {task['state']}")
    return 0 if all(map(succeeded, tasks)) else FAILED


def _id(text: str) -> str:
    return part(text.lower())
