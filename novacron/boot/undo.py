"""Records persistent side effects, and rolls them back after a failed boot, stop or crash."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, TypeVar

import trio

from novacron.boot import events
from novacron.boot.checkpoint import BootState, state_write_errors
from novacron.boot.events import describe_error
from novacron.boot.journal import UndoJournal, UndoStep
from novacron.boot.runtime import Runtime
from novacron.component import JsonObject
from novacron.errors import BootError, ConflictError
from novacron.files.disk_full import is_disk_full

_log = logging.getLogger("novacron.boot")

T = TypeVar("T")

STEP_TIMEOUT_SECONDS = 30.0  # sized for the slowest undo step, restoring a database backup


class UndoFailedError(BootError, ConflictError):
    code = "boot.undo_failed"


class JournalledUndoLog:
    """The :class:`novacron.component.UndoLog` of a running node. Disk work is done in threads."""

    def __init__(self, state: BootState) -> None:
        self._state = state

    async def record(
        self, component: str, kind: str, arguments: Mapping[str, Any], *, until_stop: bool = False
    ) -> str:
        """Durably record an undo step and return its id. On StateWriteError, do not proceed."""
        add = partial(self._state.journal.add, component, kind, arguments, until_stop=until_stop)
        return (await self._update_journal_in_thread(add)).id

    async def discharge(self, step: str) -> None:
        """Remove an undo step from the journal, because it no longer needs to run."""
        await self._update_journal_in_thread(partial(self._state.journal.clear, step))

    async def _update_journal_in_thread(self, change: Callable[[], T]) -> T:
        """Run a write to the undo journal in a worker thread, under the boot state's lock."""
        async with self._state.lock:
            remedy = "free some space in the data directory, or make it writable"
            with state_write_errors("cannot write the undo journal", remedy=remedy):
                return await trio.to_thread.run_sync(change)


async def undo(state: BootState, runtime: Runtime) -> tuple[list[JsonObject], list[JsonObject]]:
    """Run the pending undo steps in reverse; return the done and the failed, which stay pending."""
    undone: list[JsonObject] = []
    failed: list[JsonObject] = []
    for step in reversed(state.journal.pending):
        entry = {"component": step.component, "kind": step.kind}
        error: Exception | None = None
        unit = runtime.units.get(step.component)
        handler = unit.component.undo_handlers.get(step.kind) if unit else None
        try:
            if handler is None:
                raise UndoFailedError(
                    f"cannot undo {step.kind} of {step.component}",
                    why="this version has no such component or step",
                    remedy="boot once with the version that recorded the step",
                )
            with trio.fail_after(STEP_TIMEOUT_SECONDS):
                await trio.to_thread.run_sync(handler, step.arguments, abandon_on_cancel=True)
            await trio.to_thread.run_sync(_record_undone, state.journal, step)
        except Exception as exc:
            error = exc
            failed.append({**entry, **describe_error(exc)})
            _log.error("undo step failed: %s", exc, extra=entry, exc_info=exc)
        else:
            undone.append(entry)
        runtime.publish(events.UndoRan(step.component, step.kind, runtime.uptime(), error))
    return undone, failed


def _record_undone(journal: UndoJournal, step: UndoStep) -> None:
    try:
        journal.clear(step.id)
    except OSError as exc:
        # Repeating a step that is due at every stop is harmless, unlike, say, restoring a backup.
        if not (step.until_stop and is_disk_full(exc)):
            raise
        journal.forget(step.id)
