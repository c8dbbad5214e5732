"""Records effects that outlive the process, and undoes them after a failed boot, a stop or a crash."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, TypeVar

import trio

from novacron.boot import events
from novacron.boot.checkpoint import BootState, writing
from novacron.boot.events import describe_error
from novacron.boot.runtime import Runtime
from novacron.component import JsonObject
from novacron.errors import BootError, ConflictError

_log = logging.getLogger("novacron.boot")

T = TypeVar("T")

HANDLER_DEADLINE = 30.0
"""Seconds one undo step may take; restoring a database copy is the slowest there is."""


class UndoFailedError(BootError, ConflictError):
    code = "boot.undo_failed"


class JournalledUndoLog:
    """The :class:`novacron.component.UndoLog` of a running node. Disk work is done in threads."""

    def __init__(self, state: BootState) -> None:
        self._state = state

    async def record(
        self, component: str, kind: str, arguments: Mapping[str, Any], *, until_stop: bool = False
    ) -> str:
        """Raises StateWriteError: the step is not on disk, so the effect must not be made."""
        add = partial(self._state.journal.add, component, kind, arguments, until_stop=until_stop)
        return (await self._write(add)).id

    async def discharge(self, step: str) -> None:
        await self._write(partial(self._state.journal.clear, step))

    async def _write(self, change: Callable[[], T]) -> T:
        async with self._state.lock:
            remedy = "free some space in the data directory, or make it writable"
            with writing("the undo journal cannot be written", remedy=remedy):
                return await trio.to_thread.run_sync(change)


async def undo(state: BootState, runtime: Runtime) -> tuple[list[JsonObject], list[JsonObject]]:
    """Undo the pending steps, last recorded first; returns what was undone and what failed.

    A step that failed stays pending. One whose component no longer exists stays pending too: dropping
    it would forget an effect nobody took back.
    """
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
                    f"{step.kind} of {step.component} cannot be undone",
                    why="this version has no such component or step",
                    remedy="boot once with the version that made it",
                )
            with trio.fail_after(HANDLER_DEADLINE):
                await trio.to_thread.run_sync(handler, step.arguments, abandon_on_cancel=True)
            await trio.to_thread.run_sync(state.journal.clear, step.id)
        except Exception as exc:
            error = exc
            failed.append({**entry, **describe_error(exc)})
            _log.error("undo step failed: %s", exc, extra=entry, exc_info=exc)
        else:
            undone.append(entry)
        runtime.publish(events.UndoRan(step.component, step.kind, runtime.at(), error))
    return undone, failed
