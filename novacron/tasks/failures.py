"""The errors of failed tasks, as their records store them."""

from __future__ import annotations

from novacron.errors import NovaCronError
from novacron.tasks.record import Task


def error_to_dict(exc: NovaCronError) -> dict[str, str]:
    return {"what": exc.what, "why": exc.why, "remedy": exc.remedy, "code": exc.code}


def deadline_error(task: Task) -> dict[str, str]:
    return {
        "what": f"{task.kind} of {task.subject} timed out",
        "why": f"the deadline of {task.deadline or 0:g} s was exceeded",
        "remedy": "",
        "code": "task.deadline",
    }
