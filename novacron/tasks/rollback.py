"""Runs the undo steps of tasks that failed, were cancelled or were interrupted."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import trio

from novacron.errors import NovaCronError, VmConflictError
from novacron.tasks.entry import TaskEntry
from novacron.tasks.record import Task

log = logging.getLogger("novacron.tasks")

CLOSE_SECONDS = 2.0
"""How long a stopping node waits for a rollback; well below a component's stop timeout."""

Trashed = Sequence[Mapping[str, object]] | None  # what an undo step moved to the trash
UndoHandler = Callable[..., Awaitable[Trashed]]


class Rollbacks:
    """Runs the undo steps of tasks. *save* stores a new version of an entry's task."""

    def __init__(
        self,
        save: Callable[[TaskEntry, Task], Awaitable[None]],
        missing_handlers: Callable[[], str],
    ) -> None:
        self._save = save
        self._missing_handlers = missing_handlers
        self._handlers: dict[str, UndoHandler] = {}
        self._safe_later: set[str] = set()
        self.before_step: Callable[[Task], Awaitable[None]] | None = None
        """If it raises, the step stays pending."""
        self._shields: set[trio.CancelScope] = set()
        self._deadline = math.inf

    @contextmanager
    def shielded(self) -> Iterator[None]:
        """Protect a rollback from cancellation, but not for long once the node stops.

        By then nothing reads QEMU's or a peer's answers. The next start repeats the step.
        """
        with trio.CancelScope(shield=True, deadline=self._deadline) as scope:
            self._shields.add(scope)
            try:
                yield
            finally:
                self._shields.remove(scope)

    def close(self) -> None:
        self._deadline = min(self._deadline, trio.current_time() + CLOSE_SECONDS)
        for scope in self._shields:
            scope.deadline = self._deadline

    def register_undo_handler(self, kind: str, handler: UndoHandler, *, safe_later: bool) -> None:
        self._handlers[kind] = handler
        if safe_later:
            self._safe_later.add(kind)

    async def run(self, entry: TaskEntry) -> bool:
        """Run the undo steps in reverse order. Return False if one fails; it stays stored."""
        async with entry.rollback_lock:
            while entry.task.undo:
                error, trashed = await self._undo_last_step(entry.task)
                if error:
                    if error != entry.task.rollback_error:
                        await self._save_task_changes(entry, rollback_error=error)
                    return False
                rest = entry.task.undo[:-1]
                error = entry.task.rollback_error if rest else ""
                result = with_trashed(entry.task.result, trashed)
                await self._save_task_changes(entry, undo=rest, rollback_error=error, result=result)
            return True

    async def abandon(self, entry: TaskEntry) -> None:
        """Give up a rollback that keeps failing, at an operator's request."""
        async with entry.rollback_lock:
            await self._save_task_changes(entry, undo=(), rollback_error="")
        log.warning(
            "abandoned the rollback of %s; `novacron pool check` lists leftover files",
            _task_label(entry.task),
        )

    async def drop_stale_steps(self, entry: TaskEntry) -> None:
        """Drop an ended task's undo steps that are unsafe to replay.

        Release ca96932b left failed steps without a reason, ran later tasks and reused file names,
        so replaying such a step could discard a guest's writes.
        """
        task = entry.task
        stale = [step.kind for step in task.undo if step.kind not in self._safe_later]
        if stale and not task.rollback_error:
            log.warning(
                "not retrying the failed rollback of %s (%s), because the VM may have been used since; `novacron pool check` lists leftover files",
                _task_label(task),
                ", ".join(stale),
            )
            safe = tuple(step for step in task.undo if step.kind in self._safe_later)
            await self._save_task_changes(entry, undo=safe)

    async def _undo_last_step(self, task: Task) -> tuple[str, Trashed]:
        """Run the last undo step; return its error (empty on success) and what it trashed."""
        step = task.undo[-1]
        try:
            if self.before_step is not None:
                await self.before_step(task)
            if handler := self._handlers.get(step.kind):
                return "", await handler(**step.arguments)
            if why := self._missing_handlers():
                raise VmConflictError(f"cannot undo {step.kind} yet", why=why)
        except Exception as exc:
            expected = isinstance(exc, NovaCronError)
            error = str(exc) if expected else f"{type(exc).__name__}: {exc}"
            if error != task.rollback_error:
                log.error(
                    "cannot roll back %s: %s", _task_label(task), error, exc_info=not expected
                )
            return error, None
        return "", None

    async def _save_task_changes(self, entry: TaskEntry, **changes: object) -> None:
        await self._save(entry, entry.task.model_copy(update=changes))


def with_trashed(result: Mapping[str, Any], trashed: Trashed) -> dict[str, Any]:
    """Return a task's *result* with the trash entries created by its rollback added."""
    return {**result, "trash": [*result.get("trash", ()), *trashed]} if trashed else dict(result)


def describe_pending(task: Task) -> str:
    """Describe the pending rollback of *task*, for display on its VM."""
    return f"{_task_label(task)} is not rolled back yet: {task.rollback_error}"


def pending_rollback_error(pending: Task, task: Task) -> VmConflictError:
    """Return the error for a task that is blocked by an earlier task's failed rollback."""
    return VmConflictError(
        f"{task.title} cannot begin now",
        why=describe_pending(pending),
        remedy=f"fix the cause, and the rollback completes automatically; or abandon it: novacron task cancel {pending.id[:8]}",
    )


def _task_label(task: Task) -> str:
    """Return a task's short id and title, for log and error messages."""
    return f"task {task.id[:8]} ({task.title})"
