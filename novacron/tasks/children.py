"""Tasks that another task, or a request, waits for."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable

import trio

from novacron.errors import VmConflictError
from novacron.tasks.queue import Task, TaskContext, Tasks
from novacron.tasks.record import ENDED


async def run_child(
    tasks: Tasks,
    child: Task,
    parent: TaskContext | None = None,
    progress: Callable[..., None] | None = None,
) -> Task:
    """Wait until *child* has ended, passing on its *progress*; cancel it with the caller.

    With a *parent*, only that task's cancellation counts, and not a stop of the node.
    """
    try:
        view = tasks.view(child.id)
        while progress is not None and view["state"] not in ENDED:
            if (step := view["progress"])["text"]:
                progress(step["text"], step["done"], step["total"], step["unit"])
            view = await tasks.watch(child.id, view["version"], math.inf)
        return await tasks.wait_ended(child.id)
    except trio.Cancelled:
        if parent is None or parent.cancelled:
            with trio.CancelScope(shield=True), contextlib.suppress(VmConflictError):
                await tasks.cancel(child.id)
        raise
