"""A durable queue for operations that outlast a request or must not be left half done.

A task runs at least once. Before each lasting effect it records an undo step; the steps are dropped
in the transaction that stores its result. A failed, cancelled or interrupted task is rolled back
and can be retried. A failed rollback is shown on its VM and retried before that VM's next task.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TypeVar

import trio

from novacron.config.schema import OrchestrationSettings
from novacron.database.host_records import Change, HostRecords
from novacron.database.store import DatabaseFullError
from novacron.errors import DatabaseError, NovaCronError, VmConflictError
from novacron.files import disk_full
from novacron.log import spans
from novacron.pacing import clock
from novacron.pacing.retry import backoff_delay
from novacron.tasks import conditions, failures
from novacron.tasks.entry import TaskEntry
from novacron.tasks.events import Events
from novacron.tasks.progress import Progress, Speed
from novacron.tasks.record import ENDED, LastingEffect, Task, TaskArguments, Undo, UndoStep
from novacron.tasks.requesters import acting_for, requester_of
from novacron.tasks.rollback import Rollbacks, Trashed, pending_rollback_error
from novacron.tasks.table import TaskTable

if TYPE_CHECKING:
    from novacron import responses

__all__ = ["Task", "TaskContext", "Tasks"]

log = logging.getLogger("novacron.tasks")

ROLLBACK_RETRY_SECONDS = 5.0
START_WAIT_SECONDS = 5.0  # for all rollbacks at the node's start, before other tasks begin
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

    def fail_cancellation(self, error: NovaCronError) -> None:
        """Have the task, which was cancelled on request, fail with *error*: some of it goes on."""
        self._entry.cancel_error = failures.error_to_dict(error)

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
        """Atomically apply *changes*, mark the task done and discard its undo steps.

        With *changes* it skips :attr:`Tasks.before_success`, because the caller has yet to cache
        them. A task that must wait for that too uses :meth:`committing`.
        """
        if changes:
            await self._tasks._mark_task_ended(self._entry, "done", changes, result=result or {})
            return
        async with self.committing(result or {}) as commit:
            await commit()

    @contextlib.asynccontextmanager
    async def committing(
        self, result: Mapping[str, Any]
    ) -> AsyncIterator[Callable[..., Awaitable[None]]]:
        """Yield a :meth:`commit` after which the task shows as running until the block ends."""
        stored: list[Task] = []

        async def commit(*changes: Change) -> None:
            stored.append(await self._tasks._store_end(self._entry, "done", changes, result=result))

        try:
            yield commit
            if stored:
                # A cancellation comes too late, and must not show the success any sooner.
                with trio.CancelScope(shield=True):
                    for wait in self._tasks.before_success:
                        await wait(stored[0])
        finally:
            if stored:
                self._tasks._show_end(self._entry, stored[0])


Arguments = TypeVar("Arguments", bound=TaskArguments)
Step = TypeVar("Step", bound=UndoStep)
Handler = Callable[[TaskContext], Awaitable[None]]
BeforeTask = Callable[[Task], Awaitable[None]]  # awaited before each attempt, which fails with it


class Tasks(TaskTable):
    """This node's durable task queue: starts each task in its turn, and rolls back what fails.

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
        own_name: Callable[[], str] = str,
    ) -> None:
        super().__init__(records, events, settings, node_name, own_name)
        self._missing_handlers = missing_handlers
        self._handlers: dict[str, Handler] = {}
        self._classes: dict[str, type[TaskArguments]] = {}
        self._rollbacks = Rollbacks(self._save_task, missing_handlers)
        self._held: set[str] = set()
        self._recovering: dict[str, trio.Event] = {}
        """By task id: the rollbacks that the node's start has begun, until they end."""
        self._running = 0
        self._started = trio.Event()
        self._nursery: trio.Nursery | None = None
        self._before: BeforeTask | None = None
        self.before_success: list[BeforeTask] = []
        """Brief waits between storing a task as done and showing that."""

    def register(
        self,
        kind: type[Arguments],
        handler: Callable[[TaskContext, Arguments], Awaitable[None]],
    ) -> None:
        """Register *handler* for tasks of *kind*; it must end with :meth:`TaskContext.commit`."""

        async def call_task_handler(context: TaskContext) -> None:
            await handler(context, kind.model_validate(context.task.arguments))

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
            requester=requester_of(caller),
            most_attempts=attempts,
            resumes=resumes,
            overtakes=overtakes,
            deadline=deadline_seconds,
            if_match=conditions.take_for_task(holds),
        )
        if (choose := TASK_IDS.get()) and (id := await choose()):  # See api/repeats.
            task = task.model_copy(update={"id": id})
        await self._add_task(task)
        self._start_waiting_tasks()
        return task

    async def run(
        self,
        nursery: trio.Nursery,
        before: BeforeTask | None = None,
        undo: BeforeTask | None = None,
    ) -> None:
        """Roll back interrupted tasks, then start waiting ones. *undo* precedes each undo step.

        A slow rollback, as in a hung pool, continues in *nursery* and blocks only what its task holds.
        """
        self._before, self._rollbacks.before_step = before, undo
        deadline = trio.current_time() + START_WAIT_SECONDS
        for entry in list(self._unfinished.values()):
            if entry.task.undo or entry.task.state == "running":
                earlier = [
                    done
                    for id, done in self._recovering.items()
                    if not set(self.holds(id)).isdisjoint(entry.task.holds)
                ]
                done = self._recovering[entry.task.id] = trio.Event()
                entry.retrying_rollback = True
                nursery.start_soon(self._recover, entry, earlier)
                with trio.move_on_at(deadline):
                    await done.wait()
        self._nursery = nursery
        self._started.set()
        nursery.start_soon(self._retry_rollbacks)
        nursery.start_soon(self._keep_storing_steps)
        self._start_waiting_tasks()

    def awaits_recovery(self, id: str) -> bool:
        """Return whether :meth:`run` has yet to deal with a task, so that a cancellation would wait."""
        return not self._started.is_set() or id in self._recovering

    async def wait_started(self) -> None:
        """Wait until :meth:`run` starts new tasks. Slow rollbacks may still be running."""
        await self._started.wait()

    async def wait_recovered(self, id: str) -> None:
        """Wait until :meth:`run` has tried to roll a task back, if it was interrupted."""
        await self._started.wait()
        if (done := self._recovering.get(id)) is not None:
            await done.wait()

    async def _recover(self, entry: TaskEntry, earlier: Sequence[trio.Event]) -> None:
        for done in earlier:
            await done.wait()
        while True:
            with contextlib.suppress(DatabaseFullError):
                await self._roll_back_interrupted(entry)
                break
            await trio.sleep(disk_full.RETRY_SECONDS)
        entry.retrying_rollback = False
        self._recovering.pop(entry.task.id).set()
        self._start_waiting_tasks()

    async def _roll_back_interrupted(self, entry: TaskEntry) -> None:
        if entry.task.state in ENDED:
            await self._rollbacks.drop_stale_steps(entry)
        await self._rollbacks.run(entry)
        task = entry.task
        if task.state == "running" and task.resumes:
            await self._save_task(entry, task.model_copy(update={"state": "waiting"}))
        elif task.state == "running":
            await self._mark_task_ended(entry, "failed", (), error=failures.cut_off_error(task))

    def close(self) -> None:
        """Stop starting tasks. Running ones are rolled back when the node next starts."""
        self._nursery = None
        self._rollbacks.close()

    def shielded(self) -> contextlib.AbstractContextManager[None]:
        """Protect a wait for a task or QEMU from cancellation, but not for long once the node stops."""
        return self._rollbacks.shielded()

    async def cancel(self, reference: str) -> responses.Task:
        """Cancel a task and await its rollback, or abandon a failing one. Raises VmConflictError."""
        entry = self._find_task(reference)
        if entry.task.state == "running" and entry.scope is None:
            await self.wait_recovered(entry.task.id)  # It was interrupted.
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
        while entry.scope is not None and entry.task.state not in ENDED:
            await entry.changed.wait()
        if entry.is_cut_off and entry.task.state == "running":
            # If it ended here, the next start would drop its undo steps instead of running them.
            await trio.lowlevel.checkpoint_if_cancelled()
            raise VmConflictError(
                f"cannot cancel task {entry.task.id[:8]}",
                why="the node is stopping",
                remedy="start the node again, which rolls the task back",
            )
        if entry.task.state not in ENDED:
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

    def _start_waiting_tasks(self) -> None:
        if self._nursery is None:
            return
        # First in, first out: a waiting task blocks later ones from the resources it needs.
        needed = self._held.union(*map(self.holds, self._recovering))
        stalled: set[str] = set()
        for entry in list(self._unfinished.values()):
            task = entry.task
            if task.state != "waiting" or entry.scope is not None or entry.cancel_requested:
                continue
            if task.id in self._recovering:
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
        is_saved = True
        try:
            while entry.task.state not in ENDED and self._nursery is not None:
                with acting_for(entry.task.caller, entry.task.requester):
                    await self._run_one_attempt(entry)
        except DatabaseError as exc:
            is_saved = False
            # The records cannot be written: the node rolls the task back at its next start.
            log.error("cannot save task %s: %s", entry.task.id, exc)
            if entry.task.state == "waiting":  # It is started again, and would spin on a full disk.
                await trio.sleep(disk_full.RETRY_SECONDS)
        finally:
            if not entry.task.overtakes:
                self._running -= entry.task.traits.takes_slot
                self._held.difference_update(entry.task.holds)
            entry.scope, entry.is_cut_off = None, is_saved and entry.task.state not in ENDED
            entry.wake_waiters()
        # Not in `finally`: when the node stops, each task would be cancelled and start the next.
        self._start_waiting_tasks()

    async def _run_one_attempt(self, entry: TaskEntry) -> None:
        task = entry.task
        scope = entry.scope = trio.CancelScope()
        if entry.cancel_requested:
            scope.cancel()
        if task.deadline is not None:
            left = task.created_at + task.deadline - clock.wall()
            scope.deadline = trio.current_time() + max(0.0, left)
        error: dict[str, str] | None = None
        retry = False
        with scope:
            now = clock.wall()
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
                    and not entry.retrying_rollback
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
