"""A task in memory: its stored record plus runtime state."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from novacron.pacing import clock
from novacron.tasks.progress import Progress, SpeedEstimator
from novacron.tasks.record import Task
from novacron.tasks.steps import Steps
from novacron.tasks.trace import TaskTrace

if TYPE_CHECKING:
    from novacron import responses


class TaskEntry:
    __slots__ = (
        "cancel_error",
        "cancel_requested",
        "changed",
        "is_cut_off",
        "node",
        "pace",
        "progress",
        "published_at",
        "published_state",
        "retrying_rollback",
        "rollback_lock",
        "scope",
        "steps",
        "task",
        "trace",
        "version",
    )

    def __init__(self, task: Task, node: str = "") -> None:
        self.task = task
        self.node = node
        self.steps: Steps = task.steps
        self.trace = TaskTrace(task)
        self.version = 1
        self.progress = Progress()
        self.pace = SpeedEstimator()
        self.published_at = 0.0
        self.published_state = ""
        self.changed = trio.Event()
        self.scope: trio.CancelScope | None = None
        self.cancel_requested = False
        self.cancel_error: dict[str, str] | None = None
        """Why the node itself has cancelled the task."""
        self.is_cut_off = False
        """Whether the node's stop has ended its handler, which leaves the rest to the next start."""
        self.rollback_lock = trio.Lock()
        self.retrying_rollback = False
        """Whether the finished task holds its resources again to retry its rollback."""

    def wake_waiters(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    @classmethod
    def restored(cls, task: Task, node: str = "") -> TaskEntry:
        """Load a stored task; its age in milliseconds exceeds any version that clients saw."""
        entry = cls(task, node)
        entry.version += max(0, int((clock.wall() - task.created_at) * 1000))
        return entry

    def view(self) -> responses.Task:
        """Return the task as JSON, with its version and progress."""
        return self.task.view(self.version, self.progress, self.node, self.steps)
