"""The steps that a task has gone through: one for each text of its progress. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from novacron.files.stored import Stored

if TYPE_CHECKING:
    from novacron import responses

MAX_STEPS: Final = 40
"""A longer task keeps its first steps, and its last, where a failure is."""
MAX_TEXT_CHARS: Final = 200


class Step(Stored):
    text: str
    started_at: float
    finished_at: float | None = None
    omitted_before: int = 0

    def view(self) -> responses.TaskStep:
        return {
            "text": self.text,
            "started_at": self.started_at,
            "finished_at": self.finished_at,
            "omitted_before": self.omitted_before,
        }


Steps = tuple[Step, ...]


class RunningSteps(Stored):
    """The steps of the running tasks by their ids, for the case that the node stops."""

    tasks: dict[str, Steps]


def with_step(steps: Steps, text: str, now: float) -> Steps:
    """Return *steps* after a report of progress; the same object if nothing has changed.

    An empty *text* only ends the current step.
    """
    text = text[:MAX_TEXT_CHARS]
    current = steps[-1].text if steps and steps[-1].finished_at is None else ""
    if text == current:
        return steps
    if current:
        steps = (*steps[:-1], steps[-1].model_copy(update={"finished_at": now}))
    if text:
        steps = (*steps, Step(text=text, started_at=now))
    if len(steps) <= MAX_STEPS:
        return steps
    kept = MAX_STEPS // 2
    dropped, following, *rest = steps[kept:]
    omitted = {"omitted_before": dropped.omitted_before + 1}
    return (*steps[:kept], following.model_copy(update=omitted), *rest)
