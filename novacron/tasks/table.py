"""This node's tasks as records: stores each change, publishes it, and answers questions."""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any

import trio

from novacron.config.schema import OrchestrationSettings
from novacron.database.host_records import Change, HostRecords, Put, Remove
from novacron.errors import DatabaseError
from novacron.pacing import clock
from novacron.tasks import failures
from novacron.tasks.entry import TaskEntry
from novacron.tasks.events import Events
from novacron.tasks.progress import Progress
from novacron.tasks.record import ENDED, Task, without_passwords
from novacron.tasks.references import find, matching_ids
from novacron.tasks.rollback import with_trashed
from novacron.tasks.steps import RunningSteps, with_step
from novacron.tasks.stored_records import UnreadableRecord, load_records

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.tasks")

PROGRESS_INTERVAL_SECONDS = 0.2
STEPS_INTERVAL_SECONDS = 10.0
STEPS_KIND = "task_steps"
"""The one record with the steps of running tasks. In their own records, a late write could undo an end."""
END_NOTICE_KIND = "task_end"
"""The records of ends that :mod:`novacron.tasks.audit` has yet to write to the audit log."""


class TaskTable:
    """The stored tasks, and their history. Its subclass, the queue, decides when each one runs."""

    def __init__(
        self,
        records: HostRecords,
        events: Events,
        settings: OrchestrationSettings,
        node_name: Callable[[], str],
        own_name: Callable[[], str],
    ) -> None:
        self._records = records
        self.events = events
        self._settings = settings
        self._node_name = node_name
        self._own_name = own_name
        self._steps_changed = trio.Event()
        self._entries: dict[str, TaskEntry] = {}
        self._unfinished: dict[str, TaskEntry] = {}  # waiting, running or to roll back; by age
        self.unreadable: Sequence[UnreadableRecord] = ()
        self.on_end_notice: Callable[[], None] = lambda: None

    async def open(self) -> None:
        """Load the stored tasks. The queue rolls back those that were interrupted."""
        tasks, self.unreadable = await load_records(self._records, "task", Task, "task")
        running, _ = await load_records(self._records, STEPS_KIND, RunningSteps, "task")
        for task in sorted(tasks, key=lambda task: task.created_at):
            entry = self._entries[task.id] = TaskEntry.restored(task, self._own_name())
            if running and task.state not in ENDED:
                entry.steps = running[0].tasks.get(task.id, ())
            if task.state not in ENDED or task.undo:
                self._unfinished[task.id] = entry

    async def rewrite(self, kind: str, change: Callable[[Task], Task]) -> bool:
        """Apply *change* to the stored tasks of *kind*, and return whether any changed.

        Call before the queue runs. After a DatabaseError they are changed only in memory.
        """
        changes = []
        for entry in self._entries.values():
            if entry.task.kind == kind and (task := change(entry.task)) != entry.task:
                entry.task = task
                changes.append(self._task_to_db_record(task))
        if changes:
            await self._records.apply(*changes)
        return bool(changes)

    def active(self, id: str) -> Sequence[Task]:
        """Return the waiting and running tasks that hold the VM or image *id*, oldest first."""
        return [task for task in self.unfinished() if task.state not in ENDED and id in task.holds]

    def holds(self, task_id: str) -> Sequence[str]:
        """Return the ids of the resources that a task holds or held."""
        return self._entries[task_id].task.holds if task_id in self._entries else ()

    def unfinished(self) -> Sequence[Task]:
        """Return the tasks that are waiting, running or pending rollback."""
        return [entry.task for entry in self._unfinished.values()]

    def pending_rollback(self, id: str) -> Task | None:
        """Return the task whose rollback is still pending on the VM or image *id*, if any."""
        return self.all_pending_rollbacks().get(id)

    def all_pending_rollbacks(self) -> dict[str, Task]:
        """Return the first task with a pending rollback, by the id of each resource that it holds."""
        failed = [task for task in self.unfinished() if task.rollback_error]
        return {id: task for task in reversed(failed) for id in task.holds}

    def busy(self, id: str) -> str:
        """Return the kind of the task that holds the VM or image *id*, or an empty string."""
        return task.kind if (task := self.holder(id)) else ""

    def holder(self, id: str) -> Task | None:
        """Return the task that holds the VM or image *id*, also to retry its rollback."""
        return next(
            (
                entry.task
                for entry in self._unfinished.values()
                if (entry.task.state not in ENDED or entry.retrying_rollback)
                and id in entry.task.holds
            ),
            None,
        )

    def all_busy(self) -> dict[str, str]:
        """Return the kinds of the active tasks, by the id of the first resource that each holds."""
        return {
            id: entry.task.kind
            for entry in self._unfinished.values()
            if entry.task.state not in ENDED
            for id in entry.task.holds[:1]
        }

    def list(self, state: str = "all") -> Sequence[responses.Task]:
        """List tasks, newest first."""
        return [
            entry.view()
            for entry in reversed(self._entries.values())
            if state == "all" or (entry.task.state in ENDED) == (state == "ended")
        ]

    def view(self, reference: str) -> responses.Task:
        """Return a task as JSON. Raises VmNotFoundError."""
        return self._find_task(reference).view()

    async def watch(
        self, reference: str, version: int = 0, wait_seconds: float = 0.0
    ) -> responses.Task:
        """Return the task once its version exceeds *version*, or after *wait_seconds*."""
        entry = self._find_task(reference)
        with trio.move_on_after(wait_seconds):
            while entry.version <= version and entry.task.state not in ENDED:
                await entry.changed.wait()
        return entry.view()

    async def wait_ended(self, id: str) -> Task:
        """Wait until a task has ended, and return it."""
        entry = self._entries[id]
        while entry.task.state not in ENDED:
            await entry.changed.wait()
        return entry.task

    def has(self, reference: str) -> bool:
        """Return whether *reference* matches a task on this node."""
        return bool(matching_ids(reference, self._entries))

    def matching(self, reference: str) -> Sequence[Task]:
        return [self._entries[id].task for id in matching_ids(reference, self._entries)]

    def _find_task(self, reference: str) -> TaskEntry:
        return find(reference, self._entries, lambda entry: "", "task", "novacron task list")

    def _task_to_db_record(self, task: Task) -> Put:
        return Put("task", task.id, None, task.model_dump_json())

    async def _add_task(self, task: Task) -> None:
        entry = TaskEntry(task, self._own_name())
        await trio.lowlevel.checkpoint_if_cancelled()
        # A task that is stored but unknown here would run unexpectedly after the next restart.
        with trio.CancelScope(shield=True):
            await self._records.apply(self._task_to_db_record(task))
        self._entries[task.id] = self._unfinished[task.id] = entry
        self._publish_task_event(entry)

    async def _save_task(
        self, entry: TaskEntry, task: Task, changes: Iterable[Change] = ()
    ) -> None:
        await self._store_task(task, changes)
        self._show_task(entry, task)

    async def _store_task(self, task: Task, changes: Iterable[Change]) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        # Once a commit is stored, a cancellation must not make the task roll back.
        with trio.CancelScope(shield=True):
            await self._records.apply(*changes, self._task_to_db_record(task))

    def _show_task(self, entry: TaskEntry, task: Task) -> None:
        entry.task = task
        if task.state in ENDED and not task.undo:
            self._unfinished.pop(task.id, None)
        self._publish_task_event(entry)

    async def _mark_task_ended(
        self,
        entry: TaskEntry,
        state: str,
        changes: Iterable[Change],
        *,
        error: dict[str, str] | None = None,
        result: Mapping[str, Any] | None = None,
    ) -> None:
        task = await self._store_end(entry, state, changes, error=error, result=result)
        self._show_end(entry, task)

    async def _store_end(
        self,
        entry: TaskEntry,
        state: str,
        changes: Iterable[Change],
        *,
        error: dict[str, str] | None = None,
        result: Mapping[str, Any] | None = None,
    ) -> Task:
        is_cut_off = error is not None and error.get("code") == failures.CUT_OFF
        if state != "done" and (effect := entry.task.lasting_effect):
            state, error = "failed", failures.with_lasting_effect(error, effect)
        ended: dict[str, Any] = {
            "state": state,
            "finished_at": clock.wall(),
            "arguments": without_passwords(entry.task.arguments),
            "error": {"node": node} | error if error and (node := self._node_name()) else error,
            "result": with_trashed(result or {}, entry.task.result.get("trash")),
            # Nobody knows when an interrupted step has ended.
            "steps": entry.steps if is_cut_off else with_step(entry.steps, "", clock.wall()),
        }
        if state == "done":
            ended["undo"] = ()
        task = entry.task.model_copy(update=ended)
        notices = [_end_notice(task, is_cut_off=is_cut_off)] if _was_requested(task) else []
        await self._store_task(task, [*changes, *notices, *self._prune_history()])
        if notices:
            self.on_end_notice()
        return task

    def _show_end(self, entry: TaskEntry, task: Task) -> None:
        self._show_task(entry, task)
        if (error := task.error) is not None:
            name = " of ".join(filter(None, (entry.task.kind, entry.task.subject)))
            log.warning("task %s failed: %s", name, error["what"])
        entry.trace.end_spans(entry.task)

    def _prune_history(self) -> Sequence[Change]:
        """Drop the oldest ended tasks beyond the history limit, and return the database changes."""
        ended = (id for id in self._entries if id not in self._unfinished)
        count = len(self._entries) - len(self._unfinished) - self._settings.keep_tasks + 1
        surplus = list(islice(ended, max(0, count)))
        for id in surplus:
            del self._entries[id]
        return [Remove("task", id) for id in surplus]

    def _set_progress(self, entry: TaskEntry, progress: Progress) -> None:
        """Update a background task's progress and publish it as a rate-limited event."""
        entry.progress = progress
        entry.trace.step(progress.text)
        if entry.task.state == "running":
            steps = with_step(entry.steps, progress.text, clock.wall())
            if steps is not entry.steps:
                entry.steps = steps
                self._steps_changed.set()
        now = trio.current_time()
        if now - entry.published_at >= PROGRESS_INTERVAL_SECONDS or progress.done == progress.total:
            entry.published_at = now
            self._publish_task_event(entry)

    async def _keep_storing_steps(self) -> None:
        """Store new steps a little later, so that most tasks end without a write for them."""
        while True:
            await self._steps_changed.wait()
            await trio.sleep(STEPS_INTERVAL_SECONDS)
            self._steps_changed = trio.Event()
            steps = {
                id: entry.steps
                for id, entry in self._unfinished.items()
                if entry.steps and entry.task.state not in ENDED
            }
            if steps:
                body = RunningSteps(tasks=steps).model_dump_json()
                with contextlib.suppress(DatabaseError):  # The task's own next write reports it.
                    await self._records.apply(Put(STEPS_KIND, "running", None, body))

    def _publish_task_event(self, entry: TaskEntry) -> None:
        entry.version += 1
        entry.wake_waiters()
        is_repeat, entry.published_state = (
            entry.published_state == entry.task.state,
            entry.task.state,
        )
        self.events.publish_task(entry.task, entry.node, is_repeat=is_repeat)


def _was_requested(task: Task) -> bool:
    """The node's own tasks and those of schedules recur, and would flood the audit log."""
    return bool(task.caller) and not task.caller.startswith("schedule:")


def _end_notice(task: Task, *, is_cut_off: bool) -> Put:
    names = {"id", "kind", "subject", "caller", "requester", "finished_at", "error"}
    fields = task.model_dump(include=names)
    fields["state"] = "interrupted" if is_cut_off else task.state
    return Put(END_NOTICE_KIND, task.id, None, json.dumps(fields))
