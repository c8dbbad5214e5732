"""A durable queue for operations that outlast a request or must not be left half done.

A task runs at least once. Before each lasting effect it records an undo step; the steps are dropped
in the transaction that stores its result. A failed, cancelled or interrupted task is rolled back
and can be retried. A failed rollback is shown on its VM and retried before that VM's next task.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeVar

import trio

from novacron.config.schema import OrchestrationSettings
from novacron.database.host_records import Change, HostRecords, Put, Remove
from novacron.errors import DatabaseError, NovaCronError, VmConflictError
from novacron.log import spans
from novacron.pacing.retry import backoff_delay
from novacron.tasks import conditions, failures
from novacron.tasks.entry import TaskEntry
from novacron.tasks.events import Events
from novacron.tasks.kinds import holding_of, traits_of
from novacron.tasks.progress import Progress, Speed
from novacron.tasks.record import LastingEffect, Task, TaskArguments, Undo, UndoStep
from novacron.tasks.references import find, matching_ids
from novacron.tasks.rollback import Rollbacks, Trashed, pending_rollback_error, with_trashed
from novacron.tasks.stored_records import UnreadableRecord, load_records

if TYPE_CHECKING:
    from novacron import responses

__all__ = ["ENDED", "Task", "TaskContext", "Tasks"]

log = logging.getLogger("novacron.tasks")

ENDED = frozenset({"done", "failed", "cancelled"})
PROGRESS_INTERVAL_SECONDS = 0.2
ROLLBACK_RETRY_SECONDS = 5.0
RETRY_DELAY_SECONDS = 2.0  # before the second attempt; doubles each time
TASK_IDS: ContextVar[Callable[[], Awaitable[str]] | None] = ContextVar("task_ids", default=None)


class TaskContext:
    """A handler's interface to one attempt of a task."""

    def __init__(self, tasks: Tasks, entry: TaskEntry) -> None:
        self._tasks = tasks
        self._entry = entry

    @property
    def task(self) -> Task:
        """The current record of the task that this handler is running."""
        return self._entry.task

    @property
    def cancelled(self) -> bool:
        """Whether the task was cancelled on request, rather than by the node stopping."""
        return self._entry.cancel_requested

    @property
    def cancel_error(self) -> Mapping[str, str] | None:
        """The error with which :meth:`Tasks.fail` has cancelled the task, if it has."""
        return self._entry.cancel_error

    def progress(
        self,
        text: str = "",
        done: int = 0,
        total: int = 0,
        unit: str = "",
        speed: Speed | None = None,
    ) -> None:
        """Report the task's progress; cheap to call often. *speed* overrides the estimate."""
        if speed is None:
            speed = self._entry.pace.update(trio.current_time(), text, done, total)
        self._tasks._set_progress(self._entry, Progress(done, total, unit, text, *speed))

    def renew_deadline(self) -> None:
        """Let the task's deadline count from now, because work of unknown size has progressed."""
        if self.task.deadline is not None and self._entry.scope is not None:
            self._entry.scope.deadline = trio.current_time() + self.task.deadline

    async def record_undo(
        self, step: UndoStep, *changes: Change, lasting: LastingEffect | None = None
    ) -> None:
        """Store an undo step before causing its effect, in one transaction with *changes*."""
        undo = (*self.task.undo, Undo(kind=step.KIND, arguments=step.model_dump(mode="json")))
        fields = {"undo": undo, "lasting_effect": lasting or self.task.lasting_effect}
        await self._tasks._save_task(self._entry, self.task.model_copy(update=fields), changes)

    async def commit(self, *changes: Change, result: Mapping[str, Any] | None = None) -> None:
        """Atomically apply *changes*, mark the task done and discard its undo steps."""
        await self._tasks._mark_task_ended(self._entry, "done", changes, result=result or {})


Arguments = TypeVar("Arguments", bound=TaskArguments)
Step = TypeVar("Step", bound=UndoStep)
Handler = Callable[[TaskContext], Awaitable[None]]
BeforeTask = Callable[[Task], Awaitable[None]]  # awaited before each attempt, which fails with it


class Tasks:
    """This node's durable task queue.

    *missing_handlers* is called for a task or undo step without a handler. It returns why one may
    yet be registered, and the task then waits; or nothing, if this release has none.
    """

    def __init__(
        self,
        records: HostRecords,
        events: Events,
        settings: OrchestrationSettings,
        missing_handlers: Callable[[], str] = str,
        node_name: Callable[[], str] = str,  # for the errors of tasks; empty if standalone
    ) -> None:
        self._node_name = node_name
        self._missing_handlers = missing_handlers
        self._records = records
        self.events = events
        self._settings = settings
        self._entries: dict[str, TaskEntry] = {}
        self._unfinished: dict[str, TaskEntry] = {}  # waiting, running or to roll back; by age
        self._handlers: dict[str, Handler] = {}
        self._classes: dict[str, type[TaskArguments]] = {}
        self._rollbacks = Rollbacks(self._save_task, missing_handlers)
        self._held: set[str] = set()
        self.unreadable: Sequence[UnreadableRecord] = ()
        self._running = 0
        self._started = trio.Event()
        self._nursery: trio.Nursery | None = None
        self._before: BeforeTask | None = None

    def register(
        self,
        kind: type[Arguments],
        handler: Callable[[TaskContext, Arguments], Awaitable[None]],
        *,
        idle: bool = False,
        despite_rollback: bool = False,
    ) -> None:
        """Register *handler* for tasks of *kind*; it must end with :meth:`TaskContext.commit`."""

        async def call_task_handler(context: TaskContext) -> None:
            await handler(context, kind.model_validate(context.task.arguments))

        assert not despite_rollback or holding_of(kind.KIND).despite_rollback
        assert not (idle and traits_of(kind.KIND).takes_slot)
        self._handlers[kind.KIND] = call_task_handler
        self._classes[kind.KIND] = kind

    def class_of(self, task: Task) -> type[TaskArguments]:
        """Return the class of a task's arguments; the base class until its feature has loaded."""
        return self._classes.get(task.kind, TaskArguments)

    def register_undo(
        self,
        kind: type[Step],
        handler: Callable[[Step], Awaitable[Trashed]],
        *,
        safe_later: bool = False,
    ) -> None:
        """Register *handler* to roll back undo steps of *kind*.

        It may be called twice, before the effect happened or long after the task, so it must check
        that the VM is unchanged. *safe_later*: that check also holds for steps stored by release
        ca96932b, which reused file names; other steps of that release's finished tasks are dropped.
        """

        async def call_undo_handler(**arguments: Any) -> Trashed:
            return await handler(kind.model_validate(arguments))

        self._rollbacks.register_undo_handler(kind.KIND, call_undo_handler, safe_later=safe_later)

    def note_new_handlers(self) -> None:
        """Start the tasks that were waiting for a handler."""
        self._start_waiting_tasks()

    async def enqueue(
        self,
        arguments: TaskArguments,
        subject: str,
        *,
        caller: str = "",
        holds: Sequence[str] = (),
        attempts: int = 1,
        resumes: bool = False,
        overtakes: bool = False,
        deadline_seconds: float | None = None,
    ) -> Task:
        """Store a new task and start it once its resources are free. Raises DatabaseError."""
        task = Task(
            kind=arguments.KIND,
            subject=subject,
            arguments=arguments.model_dump(mode="json"),
            holds=tuple(holds),
            caller=caller,
            most_attempts=attempts,
            resumes=resumes,
            overtakes=overtakes,
            deadline=deadline_seconds,
            if_match=conditions.take_for_task(holds),
        )
        if (choose := TASK_IDS.get()) and (id := await choose()):  # See api/repeats.
            task = task.model_copy(update={"id": id})
        entry = TaskEntry(task)
        await trio.lowlevel.checkpoint_if_cancelled()
        # A task that is stored but unknown here would run unexpectedly after the next restart.
        with trio.CancelScope(shield=True):
            await self._records.apply(self._task_to_db_record(task))
        self._entries[task.id] = self._unfinished[task.id] = entry
        self._publish_task_event(entry)
        self._start_waiting_tasks()
        return task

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
        tasks = self.unfinished()
        return next((task for task in tasks if task.rollback_error and id in task.holds), None)

    async def open(self) -> None:
        """Load the stored tasks. :meth:`run` rolls back those that were interrupted."""
        tasks, self.unreadable = await load_records(self._records, "task", Task, "task")
        for task in sorted(tasks, key=lambda task: task.created_at):
            entry = self._entries[task.id] = TaskEntry.restored(task)
            if task.state not in ENDED or task.undo:
                self._unfinished[task.id] = entry

    async def rewrite(self, kind: str, change: Callable[[Task], Task]) -> bool:
        """Apply *change* to the stored tasks of *kind*, and return whether any changed.

        Call before :meth:`run`. After a DatabaseError they are changed only in memory.
        """
        changes = []
        for entry in self._entries.values():
            if entry.task.kind == kind and (task := change(entry.task)) != entry.task:
                entry.task = task
                changes.append(self._task_to_db_record(task))
        if changes:
            await self._records.apply(*changes)
        return bool(changes)

    async def run(
        self,
        nursery: trio.Nursery,
        before: BeforeTask | None = None,
        undo: BeforeTask | None = None,
    ) -> None:
        """Roll back interrupted tasks, then start waiting ones. *undo* precedes each undo step."""
        self._before, self._rollbacks.before_step = before, undo
        for entry in list(self._entries.values()):
            if entry.task.state in ENDED:
                await self._rollbacks.drop_stale_steps(entry)
            await self._rollbacks.run(entry)
            task = entry.task
            if task.state == "running":
                if task.resumes:
                    await self._save_task(entry, task.model_copy(update={"state": "waiting"}))
                    continue
                await self._mark_task_ended(entry, "failed", (), error=failures.cut_off_error(task))
        self._nursery = nursery
        self._started.set()
        nursery.start_soon(self._retry_rollbacks)
        self._start_waiting_tasks()

    def close(self) -> None:
        """Stop starting tasks. Running ones are rolled back when the node next starts."""
        self._nursery = None
        self._rollbacks.close()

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

    async def cancel(self, reference: str) -> responses.Task:
        """Cancel a task and await its rollback, or abandon a failing one. Raises VmConflictError."""
        entry = self._find_task(reference)
        if entry.task.state == "running" and entry.scope is None:
            await self._started.wait()  # It was interrupted, and is about to be rolled back.
            if entry.task.state in ENDED:
                return entry.view()
        if entry.task.state in ENDED and entry.task.rollback_error:
            await self._rollbacks.abandon(entry)
            return entry.view()
        if entry.task.state in ENDED:
            raise VmConflictError(
                f"cannot cancel task {entry.task.id[:8]}",
                why=f"the task's state is already {entry.task.state}",
            )
        entry.cancel_requested = True
        if entry.scope is not None:
            entry.scope.cancel()
            await self.wait_ended(entry.task.id)
        else:
            with trio.CancelScope(shield=True):
                await self._mark_task_ended(entry, "cancelled", ())
            # It may have blocked later tasks from the resources that it was waiting for.
            self._start_waiting_tasks()
        return entry.view()

    def fail(self, id: str, error: NovaCronError) -> None:
        """Cancel a task, if it is running, so that it is rolled back and fails with *error*."""
        if (entry := self._unfinished.get(id)) and entry.scope and not entry.cancel_requested:
            entry.cancel_requested, entry.cancel_error = True, failures.error_to_dict(error)
            entry.scope.cancel()

    def busy(self, id: str) -> str:
        """Return the kind of the task that holds the VM or image *id*, or an empty string."""
        return next(
            (
                entry.task.kind
                for entry in self._unfinished.values()
                if (entry.task.state not in ENDED or entry.retrying_rollback)
                and id in entry.task.holds
            ),
            "",
        )

    def all_busy(self) -> dict[str, str]:
        """Return the kinds of the active tasks, by the id of the first resource that each holds."""
        return {
            id: entry.task.kind
            for entry in self._unfinished.values()
            if entry.task.state not in ENDED
            for id in entry.task.holds[:1]
        }

    def _start_waiting_tasks(self) -> None:
        if self._nursery is None:
            return
        # First in, first out: a waiting task blocks later ones from the resources it needs.
        needed = set(self._held)
        stalled: set[str] = set()
        for entry in list(self._unfinished.values()):
            task = entry.task
            if task.state != "waiting" or entry.scope is not None or entry.cancel_requested:
                continue
            if task.kind not in self._handlers and (why := self._missing_handlers()):
                stalled.update(task.holds)
                if entry.progress.text != why:
                    self._set_progress(entry, entry.progress._replace(text=why))
                continue
            if task.overtakes:
                entry.scope = trio.CancelScope()
                spans.context_with(entry.trace.span).run(
                    self._nursery.start_soon, self._run_task_with_retries, entry
                )
                continue
            if self._running >= self._settings.parallel_tasks and task.traits.takes_slot:
                continue
            may_pass = task.holding.despite_rollback or stalled.isdisjoint(task.holds)
            if may_pass and needed.isdisjoint(task.holds):
                self._running += task.traits.takes_slot
                self._held.update(task.holds)
                entry.scope = trio.CancelScope()
                spans.context_with(entry.trace.span).run(
                    self._nursery.start_soon, self._run_task_with_retries, entry
                )
            needed.update(task.holds)

    async def _run_task_with_retries(self, entry: TaskEntry) -> None:
        try:
            while entry.task.state not in ENDED and self._nursery is not None:
                await self._run_one_attempt(entry)
        except DatabaseError as exc:
            # The records cannot be written: the node rolls the task back at its next start.
            log.error("cannot save task %s: %s", entry.task.id, exc)
        finally:
            if not entry.task.overtakes:
                self._running -= entry.task.traits.takes_slot
                self._held.difference_update(entry.task.holds)
            entry.scope = None
        # Not in `finally`: when the node stops, each task would be cancelled and start the next.
        self._start_waiting_tasks()

    async def _run_one_attempt(self, entry: TaskEntry) -> None:
        task = entry.task
        scope = entry.scope = trio.CancelScope()
        if entry.cancel_requested:
            scope.cancel()
        if task.deadline is not None:
            left = task.created_at + task.deadline - time.time()
            scope.deadline = trio.current_time() + max(0.0, left)
        error: dict[str, str] | None = None
        retry = False
        with scope:
            now = time.time()
            changes = {
                "state": "running",
                "attempts": task.attempts + 1,
                "started_at": task.started_at or now,
            }
            await self._save_task(entry, task.model_copy(update=changes))
            try:
                handler = self._handlers.get(task.kind)
                if handler is None:
                    raise VmConflictError(
                        f"cannot run {task.kind}",
                        why="this release does not support that task kind",
                    )
                if self._before is not None:
                    await self._before(entry.task)
                if task.if_match:  # It has held. A further attempt may find this one's changes.
                    await self._save_task(entry, entry.task.model_copy(update={"if_match": ()}))
                if not task.overtakes:
                    await self._finish_rollbacks(entry)
                await handler(TaskContext(self, entry))
                return
            except Exception as exc:
                error, retry = failures.describe_failure(entry.task, exc)
            except BaseExceptionGroup as exc:
                # After a cancellation, other errors no longer matter.
                cancelled, _ = exc.split(trio.Cancelled)
                if cancelled is None:
                    raise
                raise cancelled from None
        if entry.task.state in ENDED:
            return
        with self._rollbacks.shielded():
            retry &= await self._rollbacks.run(entry)
            if error is None:
                await self._end_cancelled(entry)
            elif not retry:
                await self._mark_task_ended(entry, "failed", (), error=error)
        if retry:
            entry.scope = trio.CancelScope()
            with entry.scope:
                await trio.sleep(backoff_delay(entry.task.attempts, RETRY_DELAY_SECONDS))
            if entry.cancel_requested:
                await self._mark_task_ended(entry, "cancelled", ())

    async def _end_cancelled(self, entry: TaskEntry) -> None:
        """Finish a task that was cancelled on request or by its deadline, not by a node stop."""
        task = entry.task
        error = entry.cancel_error if entry.cancel_requested else failures.deadline_error(task)
        await self._mark_task_ended(entry, "failed" if error else "cancelled", (), error=error)

    async def _finish_rollbacks(self, entry: TaskEntry) -> None:
        """Retry pending rollbacks on the task's resources, newest first. Raises VmConflictError."""
        task = entry.task
        for other in reversed(list(self._unfinished.values())):
            related = other is entry or not set(other.task.holds).isdisjoint(task.holds)
            if other.task.rollback_error and related:
                done = await self._rollbacks.run(other)
                if not done and (other is entry or not task.holding.despite_rollback):
                    raise pending_rollback_error(other.task, task)

    async def _retry_rollbacks(self) -> None:
        """Periodically retry failed rollbacks: a cause such as an unmounted pool may clear up."""
        while True:
            await trio.sleep(ROLLBACK_RETRY_SECONDS)
            for entry in reversed(list(self._unfinished.values())):
                task = entry.task
                if (
                    task.state in ENDED
                    and task.rollback_error
                    and not any(map(self.busy, task.holds))
                ):
                    await self._retry_rollback(entry)

    async def _retry_rollback(self, entry: TaskEntry) -> None:
        holds = entry.task.holds
        if self._nursery is None or not self._held.isdisjoint(holds):
            return
        self._held.update(holds)
        entry.retrying_rollback = True
        try:
            with contextlib.suppress(NovaCronError):  # it stays pending, and shows on its VM
                if self._before is not None:
                    await self._before(entry.task)
                await self._rollbacks.run(entry)
        finally:
            entry.retrying_rollback = False
            self._held.difference_update(holds)
        self._start_waiting_tasks()

    def _task_to_db_record(self, task: Task) -> Put:
        return Put("task", task.id, None, task.model_dump_json())

    async def _save_task(
        self, entry: TaskEntry, task: Task, changes: Iterable[Change] = ()
    ) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        # Once a commit is stored, a cancellation must not make the task roll back.
        with trio.CancelScope(shield=True):
            await self._records.apply(*changes, self._task_to_db_record(task))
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
        if state != "done" and (effect := entry.task.lasting_effect):
            state, error = "failed", failures.with_lasting_effect(error, effect)
        ended: dict[str, Any] = {
            "state": state,
            "finished_at": time.time(),
            "error": {"node": node} | error if error and (node := self._node_name()) else error,
            "result": with_trashed(result or {}, entry.task.result.get("trash")),
        }
        if state == "done":
            ended["undo"] = ()
        await self._save_task(
            entry, entry.task.model_copy(update=ended), [*changes, *self._prune_history()]
        )
        if error is not None:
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
        now = trio.current_time()
        if now - entry.published_at >= PROGRESS_INTERVAL_SECONDS or progress.done == progress.total:
            entry.published_at = now
            self._publish_task_event(entry)

    def _publish_task_event(self, entry: TaskEntry) -> None:
        entry.version += 1
        entry.changed.set()
        entry.changed = trio.Event()
        task = entry.task
        self.events.publish_task(task)

    def has(self, reference: str) -> bool:
        """Return whether *reference* matches a task on this node."""
        return bool(matching_ids(reference, self._entries))

    def matching(self, reference: str) -> Sequence[Task]:
        return [self._entries[id].task for id in matching_ids(reference, self._entries)]

    def _find_task(self, reference: str) -> TaskEntry:
        return find(reference, self._entries, lambda entry: "", "task", "novacron task list")
