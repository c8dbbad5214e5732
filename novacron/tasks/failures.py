"""Turns the exception of a task's handler into the error that its record stores."""

from __future__ import annotations

import logging

from novacron.errors import NovaCronError, VmConflictError, missing_of
from novacron.tasks.record import LastingEffect, Task

log = logging.getLogger("novacron.tasks")

CUT_OFF = "task.cut_off"


def error_to_dict(exc: NovaCronError) -> dict[str, str]:
    error = {"what": exc.what, "why": exc.why, "remedy": exc.remedy, "code": exc.code}
    error.update(missing_of(exc))
    return error | {"node": exc.node} if exc.node else error


def deadline_error(task: Task) -> dict[str, str]:
    return {
        "what": f"{task.title} timed out",
        "why": f"the deadline of {task.deadline or 0:g} s was exceeded",
        "remedy": "",
        "code": "task.deadline",
    }


def cut_off_error(task: Task) -> dict[str, str]:
    why, remedy = "the node stopped while the task was running", ""
    if task.lasting_effect is None:
        why += "; the rollback is pending" if task.undo else "; open steps were rolled back"
        remedy = "run the operation again, unless it had already taken effect"
    what = f"{task.title} was interrupted"
    return {"what": what, "why": why, "remedy": remedy, "code": CUT_OFF}


def with_lasting_effect(cause: dict[str, str] | None, effect: LastingEffect) -> dict[str, str]:
    """Return the error of a task that failed with *cause*, or was cancelled, after *effect*.

    It is a conflict whatever the cause, so that no client takes it for a reason to try again.
    """
    cause = cause or {"what": "the cancellation came too late"}
    why = ": ".join(filter(None, (cause["what"], cause.get("why"))))
    remedy = "; ".join(filter(None, (effect.remedy, cause.get("remedy"))))
    return error_to_dict(VmConflictError(effect.what, why=why, remedy=remedy))


def describe_failure(task: Task, exc: Exception) -> tuple[dict[str, str], bool]:
    """Return the error, and whether another attempt may help."""
    cause = exc
    while isinstance(cause, ExceptionGroup) and len(cause.exceptions) == 1:
        cause = cause.exceptions[0]
    if isinstance(cause, NovaCronError):
        return error_to_dict(cause), cause.retryable and task.attempts < task.most_attempts
    log.error("task %s (%s) failed unexpectedly", task.id, task.kind, exc_info=exc)
    return {
        "what": f"{task.title} failed unexpectedly",
        "why": type(cause).__name__,
        "remedy": "see the node's log",
        "code": "task.unexpected",
    }, False
