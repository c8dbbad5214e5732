"""Tracing of tasks: one span from submission to end, with a child span for each step."""

from __future__ import annotations

from novacron.log import spans
from novacron.tasks.record import Task


class TaskTrace:
    """The tracing spans of one task; a no-op while tracing is off."""

    def __init__(self, task: Task) -> None:
        self.span = spans.begin(f"task {task.kind}")
        self._step: spans.Span | None = None

    def step(self, text: str) -> None:
        """Start a new step span when the task's progress *text* changes."""
        if self.span is None or (self._step and self._step.name == text):
            return
        if self._step:
            self._step.end()
        self._step = spans.Span(text, self.span.context) if text else None

    def end_spans(self, task: Task) -> None:
        """End a background task's tracing spans, attaching the task's outcome."""
        if self.span is None:
            return
        self.step("")
        figures = {key: value for key, value in task.result.items() if type(value) in (int, float)}
        self.span.set_attributes(**figures)
        self.span.set_attributes(
            task=task.id, subject=task.subject, state=task.state, attempts=task.attempts
        )
        self.span.end(task.error["what"] if task.error else "")
