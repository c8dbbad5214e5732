"""Starts tasks on the node, and shows their progress until they end."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Self, cast

from novacron.cli.client import NodeClient
from novacron.cli.client_errors import (
    NodeBusyError,
    NodeNotRunningError,
    NodeUnreachableError,
    OutcomeUnknownError,
)
from novacron.cli.dry_runs import ChangeWithheld, try_each
from novacron.cli.follower import POLL_INTERVAL_SECONDS, RetryingClient
from novacron.cli.losses import losses_of
from novacron.cli.output.failure import print_error
from novacron.cli.output.progress import format_seconds, format_size
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.output.result import is_silent, print_note, print_result, prints_json
from novacron.cli.output.tables import cell
from novacron.cli.task_reports import worded
from novacron.cli.times import format_time
from novacron.errors import ApiError, UnavailableError
from novacron.system import exits
from novacron.tasks.trash_notes import describe_trashed, describe_undo

if TYPE_CHECKING:
    from novacron import responses

StartTask = Callable[[NodeClient], "responses.TaskStarted"]

EXIT_FAILED = 1
ENDED = frozenset({"done", "failed", "cancelled"})
SHORT_ID_LENGTH = 8

QUIET_SECONDS = 0.4  # The delay before a progress bar appears; most tasks finish sooner.
LONG_POLL_SECONDS = 5.0


class TaskFailedError(ApiError, UnavailableError):
    """A task failed, was cancelled or finished only in part."""

    code = "cli.task_failed"


class TaskRunner:
    """A context manager that starts a command's tasks and shows their progress; raises ApiError."""

    def __init__(self, args: argparse.Namespace) -> None:
        self._args = args
        self.progress = ProgressDisplay(silent=is_silent(args), lines=False)
        self.follower = RetryingClient(args, self.progress.notify)
        self.ended: list[responses.Task] = []

    @property
    def client(self) -> NodeClient:
        """The current client: the node may have restarted on another port."""
        return self.follower.client

    def wait_for(
        self, task: responses.Task, observe: Callable[[responses.Task], None] = lambda task: None
    ) -> responses.Task:
        """Wait until *task* ends, even across a node restart, and return its final state.

        *observe* is called with each state before that.
        """
        began = time.monotonic()
        while task["state"] not in ENDED:
            observe(task)
            quiet = QUIET_SECONDS - (time.monotonic() - began)
            if quiet <= 0:
                progress = task["progress"]
                self.progress.show(format_progress(task), progress["done"], progress["total"])
            wait = LONG_POLL_SECONDS if quiet <= 0 else quiet
            path = f"tasks/{task['id']}?wait={wait:.2f}&version={task['version']}"
            try:
                task = self.follower.get(path)
            except (NodeUnreachableError, NodeNotRunningError) as error:
                id = task["id"][:SHORT_ID_LENGTH]
                raise OutcomeUnknownError(
                    f"lost track of task {id} ({task_title(task)}), which may still be running",
                    why=f"{error.what}: {error.why}",
                    remedy=f"when the node is reachable again, run `novacron task watch {id}`",
                ) from error
            except NodeBusyError as error:
                if error.key != "api.rate_limit":
                    raise
                time.sleep(POLL_INTERVAL_SECONDS)  # The task continues, so the command does too.
        self.progress.close()
        self.ended.append(task)
        if not succeeded(task):
            losses_of(self._args).note_failed(task)
        return task

    def run(
        self,
        starts: Sequence[StartTask],
        summarize: Callable[[responses.Task], str],
        *,
        several: bool = False,
    ) -> int:
        """Start the tasks, wait for them, print each result, and return the exit status.

        *summarize* formats a finished task's result line. With *several* (the command takes several
        names), a rejected request does not stop the others, and ``--json`` prints a list.
        """
        started = try_each(starts, self._start) if several else [*map(self._start, starts)]
        refused = len(started) < len(starts)
        if self.client.is_dry_run and not starts:
            raise ChangeWithheld([])
        tasks = [one["task"] for one in started]
        try:
            for index, task in enumerate(tasks):
                if not self._args.no_wait:
                    tasks[index] = self.wait_for(task)
                if plan := started[index].get("plan"):
                    tasks[index] = cast("responses.Task", {**tasks[index], "plan": plan})
                self._print_task_result(tasks[index], summarize)
        except KeyboardInterrupt:
            self.progress.close()
            for task in tasks:
                if task["state"] not in ENDED:
                    print(task_still_running_hint(task), file=sys.stderr)
            return exits.INTERRUPTED
        print_result(self._args, {"tasks": tasks} if several else tasks[0], ())
        failed = any(task["state"] in ENDED and not succeeded(task) for task in tasks)
        return EXIT_FAILED if failed or refused else 0

    def _start(self, start: StartTask) -> responses.TaskStarted:
        started = start(self.client)
        if cost := started.get("cost"):
            self.note_cost(cost)
        return started

    def note_cost(self, text: str) -> None:
        """Say what space the work takes, on standard error: the output stays as scripts know it."""
        if not is_silent(self._args):
            self.progress.close()
            print(f"note: {cell(text)}", file=sys.stderr, flush=True)

    def _print_task_result(
        self, task: responses.Task, summarize: Callable[[responses.Task], str]
    ) -> None:
        if prints_json(self._args):
            return
        if self._args.no_wait:
            print_note(self._args, task["id"])
        elif task["state"] != "done":
            print_error(task_error(task))
            if notes := with_notes("", task).strip():
                print(notes, file=sys.stderr)
        else:
            print_note(self._args, lambda: summarize(task))
            if not succeeded(task):
                print_error(task_error(task))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.progress.close()


def succeeded(task: responses.Task) -> bool:
    """Return whether *task* finished with no failed parts."""
    return task["state"] == "done" and not failed_parts(task)


def failed_parts(task: responses.Task) -> list[str]:
    """Return what has failed in a task that counts as done, such as a VM of a drain."""
    report = worded(task)["report"]
    return report["failures"] if report else []


def with_notes(line: str, task: responses.Task) -> str:
    """Append a task result's warnings and notes on trashed disks to *line*."""
    result = task.get("result") or {}
    lines = [line]
    if removed := result.get("removed_disks"):
        lines.append(f"detached disks: {cell(', '.join(removed))}")
    lines += [
        f"in the trash until {format_time(entry['expires_at'])}: "
        + cell(f"{describe_trashed(entry)}; {describe_undo(entry)}")
        for entry in result.get("trash", ())
    ]
    if warning := result.get("warning"):
        lines.append(cell(warning))
    return "\n".join(lines)


def start_hint(name: str, task: responses.Task) -> str:
    """Say how to start the VM that *task* has restored or imported, or what it needs first."""
    if needs := (task.get("result") or {}).get("before_start"):
        return "\n".join([f"{name} cannot start here yet:", *(f"  {cell(one)}" for one in needs)])
    return f"start it with `novacron vm start {name}`"


def format_progress(task: responses.Task) -> str:
    """Format a task's progress: ``Creating web: copying, 120 MiB of 2.0 GiB, 22 s left``."""
    return f"{task_title(task)}: {format_step(task)}"


def format_step(task: responses.Task) -> str:
    """Format what an active task is doing, and how far it is."""
    progress = task["progress"]
    done, total, unit = progress["done"], progress["total"], progress["unit"]
    parts = [progress["text"] or task["state"]]
    if total and unit == "bytes":
        parts.append(f"{format_size(done)} of {format_size(total)}")
    elif total:
        parts.append(f"{done} of {total} {unit}".rstrip())
    # Earlier releases do not report these.
    if unit == "bytes" and progress.get("per_second"):
        parts.append(f"{format_size(progress['per_second'])}/s")
    if (left := progress.get("seconds_left")) is not None and done < total:
        parts.append(f"{format_seconds(left)} left")
    return ", ".join(parts)


def task_title(task: responses.Task) -> str:
    return cell(worded(task)["title"])


def task_still_running_hint(task: responses.Task) -> str:
    """Return the message, shown after Ctrl-C, on how to watch or cancel a running task."""
    id = task["id"][:SHORT_ID_LENGTH]
    return f"novacron: still running as task {id}; follow it with `novacron task watch {id}`, or cancel it with `novacron task cancel {id}`"


def task_error(task: responses.Task) -> TaskFailedError:
    """Return the error that explains why *task* did not succeed."""
    if undone := failed_parts(task):
        if (task.get("result") or {}).get("dry_run"):
            return TaskFailedError(
                f"the dry run shows that `novacron {task['kind'].replace('.', ' ')}` would fail",
                why="\n".join(map(cell, undone)),
                remedy="nothing was changed; fix the cause, and check again",
            )
        return TaskFailedError(
            f"{task_title(task)} is incomplete",
            why="\n".join(map(cell, undone)),
            remedy="fix the cause, and run the command again",
        )
    fallback = f"{task_title(task)} {'was cancelled' if task['state'] == 'cancelled' else 'failed'}"
    if not (error := task["error"]):
        return TaskFailedError(fallback)
    return TaskFailedError(
        error.get("what") or fallback, why=error.get("why") or "", remedy=error.get("remedy") or ""
    ).on_node(error.get("node"))
