"""``novacron task``: list, show, watch and cancel background tasks."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from novacron.cli.calls import quote_segment
from novacron.cli.client import NodeClient, ResourceMissingError, client_for
from novacron.cli.cluster_wide import missing_notes, warn_missing_nodes
from novacron.cli.command import Command, Group
from novacron.cli.dry_runs import try_each
from novacron.cli.options import QUIET, argument, flag
from novacron.cli.output.failure import print_error
from novacron.cli.output.result import print_note, print_result, prints_json
from novacron.cli.output.tables import cell, pairs, table, terminal_width
from novacron.cli.task_progress import (
    ENDED,
    EXIT_FAILED,
    SHORT_ID_LENGTH,
    TaskRunner,
    format_step,
    succeeded,
    task_error,
    task_title,
)
from novacron.cli.task_reports import format_duration, format_report, format_steps, worded
from novacron.cli.times import format_time

if TYPE_CHECKING:
    from novacron import responses


def list_tasks(args: argparse.Namespace) -> int:
    response: responses.ClusterTasks = _fetch_tasks(
        client_for(args), "all" if args.all else "active"
    )
    return print_result(args, response, _format_tasks(args, response))


def _format_tasks(args: argparse.Namespace, response: responses.ClusterTasks) -> Iterator[str]:
    tasks = [*response["tasks"], *response.get("elsewhere", ())]
    if tasks:
        columns = ("id", "task", "state", "started_by", "node", "created", "duration", "progress")
        newest_first = sorted(tasks, key=lambda task: -task["created_at"])
        rows = [_task_table_row(worded(task)) for task in newest_first]
        yield table(columns, rows, optional=("duration", "created", "started_by"), wrap_last=True)
    else:
        yield "no tasks" if args.all else "no active tasks; --all includes finished ones"
    yield from missing_notes(response, "tasks")


def _fetch_tasks(client: NodeClient, state: str) -> Any:
    """Fetch the tasks of all nodes, or only ``tasks`` of the node selected with ``--node``."""
    if not client.node:
        with suppress(ResourceMissingError):
            return client.get(f"cluster/tasks?state={state}")
    return client.get(f"tasks?state={state}")


def _task_table_row(task: responses.Task) -> list[object]:
    return [
        task["id"][:SHORT_ID_LENGTH],
        task["title"],
        task["outcome"],
        task["started_by"],
        task["node"] or "here",
        format_time(task["created_at"]),
        format_duration(task["started_at"], task["finished_at"]),
        _format_in_brief(task),
    ]


def _format_in_brief(task: responses.Task) -> str:
    if error := task["error"]:
        text = ": ".join(filter(None, (error.get("what"), error.get("why"))))
        return f"on {error['node']}: {text}" if error.get("node") else text
    if task["state"] not in ENDED:
        return format_step(task)
    if not (report := task["report"]):
        return ""
    first_problem = [*report["failures"], *report["warnings"]][:1]
    return " ".join(filter(None, (report["summary"], *first_problem)))


def show_task(args: argparse.Namespace) -> int:
    task: responses.Task = client_for(args).get(f"tasks/{_quote_id(args.id)}", "")
    return print_result(args, task, lambda: _format_task(worded(task)))


def _format_task(task: responses.Task) -> Iterator[str]:
    resource = task.get("resource")
    error: Mapping[str, object] = task["error"] or {}
    facts = {
        "task": task["title"],
        "state": task["outcome"],
        "id": task["id"],
        "kind": task["kind"],
        "vm": resource
        and resource["kind"] == "vm"
        and f"{resource['name']} ({resource['id'] or 'no id yet'})",
        "started by": task["started_by"],
        "node": task["node"],
        "created": format_time(task["created_at"]),
        "duration": format_duration(task["started_at"], task["finished_at"]),
        "attempts": task["attempts"] > 1 and task["attempts"],
        "progress": task["state"] not in ENDED and format_step(task),
        "error": error.get("what"),
        "why": error.get("why"),
        "fix": error.get("remedy"),
    }
    yield pairs({name: value for name, value in facts.items() if value})
    if task["steps"]:
        yield f"\n{format_steps(task['steps'])}"
    lines = _report_lines(task)
    if (report := task["report"]) and all(one["status"] != "failed" for one in report["items"]):
        lines += [f"failed: {cell(text)}" for text in report["failures"]]
    if lines:
        yield "\n" + "\n".join(lines).lstrip("\n")


def _report_lines(task: responses.Task) -> list[str]:
    return [*format_report(report, terminal_width())] if (report := task["report"]) else []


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
    for task in map(worded, tasks):
        has_failed = task["outcome"] == "failed"
        print_note(args, [*([] if has_failed else [_format_state(task)]), *_report_lines(task)])
        if has_failed and not prints_json(args):
            sys.stdout.flush()
            print_error(task_error(task))
    return 0 if all(map(succeeded, tasks)) and not is_partial else EXIT_FAILED


def cancel_tasks(args: argparse.Namespace) -> int:
    client = client_for(args)
    tasks = try_each(args.ids, lambda id: client.post(f"tasks/{_quote_id(id)}/cancel", None))
    print_result(args, {"tasks": tasks}, map(_format_state, tasks))
    return 0 if len(tasks) == len(args.ids) else EXIT_FAILED


def _format_state(task: responses.Task) -> str:
    line = f"{task_title(task)} is {worded(task)['outcome']}"
    # A cancellation that came too late must not pass for a rollback.
    return f"{line}: {cell(error['what'])}" if (error := task["error"]) else line


def _quote_id(text: str) -> str:
    return quote_segment(text.lower())


COMMANDS = [
    Group(
        "task - List, show, watch and cancel background tasks",
        "Long operations run as tasks on a node. A task continues after the command that started it\nexits, and is rolled back if it fails or is cancelled. The default action is `list`. An ID may\nbe shortened to a prefix of at least four characters.",
        {
            "novacron task": "list active tasks",
            "novacron task show 5f0c": "who started it, its steps and its result",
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
            "show - Show a task with its steps and its result",
            "Show what a task does, who started it and on which node, its steps, and its result or error. That\nincludes the report of `novacron cluster test`. Each node keeps its last orchestration.keep_tasks\ntasks.",
            {"novacron task show 5f0c": ""},
            show_task,
            argument("TASK", "task id", dest="id"),
        ),
        Command(
            "watch - Watch tasks until they finish",
            "Show the progress of tasks until they finish, and then their results. Ctrl-C stops watching; the\ntasks continue.",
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
