"""The stored record of a task."""

from __future__ import annotations

import time
from typing import Any, ClassVar

from pydantic import Field

from novacron.component import JsonObject
from novacron.orchestration.tasks.progress import Progress
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.spec import Stored, new_id


class TaskArguments(Stored):
    """The arguments of one kind of task. Stored tasks outlive upgrades: fields keep their names, and one
    that is added has a default."""

    KIND: ClassVar[str]


class UndoStep(Stored):
    """How to roll back one effect. Stored with its task, under the rules of :class:`TaskArguments`."""

    KIND: ClassVar[str]


class Undo(Stored):
    """An :class:`UndoStep` as it is stored."""

    kind: str
    arguments: dict[str, Any] = Field(default_factory=dict)


class Task(Stored):
    """A task as it is kept."""

    id: str = Field(default_factory=new_id)
    kind: str
    subject: str = ""
    """Name of the machine or image, for people."""
    arguments: dict[str, Any] = Field(default_factory=dict)
    holds: tuple[str, ...] = ()
    """The resources that no other task may work on meanwhile: ids of machines and images."""
    caller: str = ""
    state: str = "waiting"
    created_at: float = Field(default_factory=time.time)
    started_at: float | None = None
    finished_at: float | None = None
    deadline: float | None = None
    """Seconds that all attempts together may take."""
    attempts: int = 0
    most_attempts: int = 1
    """Where trying again may help."""
    resumes: bool = False
    """Whether one that a stop of the node cut off is run again; else it has failed."""
    overtakes: bool = False
    """Whether it runs at once, beside the task that holds its resources."""
    undo: tuple[Undo, ...] = ()
    rollback_error: str = ""
    """Why the last of its undo steps failed; they are retried before the next task on what it holds."""
    error: dict[str, str] | None = None
    result: dict[str, Any] = Field(default_factory=dict)

    def view(self) -> JsonObject:
        """The task as callers see it."""
        return {
            "id": self.id,
            "kind": self.kind,
            "subject": self.subject,
            "state": self.state,
            "version": 0,
            "progress": Progress()._asdict(),
            "created_at": self.created_at,
            "started_at": self.started_at,
            "finished_at": self.finished_at,
            "attempts": self.attempts,
            "caller": self.caller,
            "error": self.error,
            "result": self.result,
        }


def check_done(task: Task) -> None:
    """Raises VmError: it failed, or was cancelled. The error keeps its class, so that a request that waited
    for the task is refused as the task was, and not answered as an internal error."""
    if task.state != "done":
        error = task.error or {}
        code = error.get("code")
        kinds = (kind for kind in VmError.__subclasses__() if kind.code == code)
        raise next(kinds, VmError if code == "task.unexpected" else VmConflictError)(
            error.get("what") or f"{task.kind} of {task.subject} was {task.state}",
            why=error.get("why", ""),
            remedy=error.get("remedy", ""),
        )
