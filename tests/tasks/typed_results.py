"""Checks the results of real tasks against their declared types."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from novacron.tasks.events import Events
from novacron.tasks.kinds import is_known
from novacron.tasks.record import Task
from novacron.tasks.reports import _REPORTERS


def check_result(task: Task) -> None:
    """Raise ValidationError unless the API would show *task* as its schema says."""
    # Late: most tests complete no task.
    from novacron.api.operations import response_models
    from novacron.api.typed_tasks import with_typed_tasks

    response_models.Task.model_validate_json(json.dumps(with_typed_tasks(task.view())))
    # The product would hide a reporter's error behind an empty report.
    _REPORTERS[task.traits.report](task.result)


@contextmanager
def results_checked() -> Iterator[None]:
    """Check, at its end, the tasks of the product's kinds that are done within the block."""
    done: dict[str, Task] = {}
    publish: Any = Events.publish_task

    def note_and_publish(events: Events, task: Task, *more: Any, **named: Any) -> None:
        # Stand-ins that only borrow a kind have neither arguments nor a result.
        if task.state == "done" and is_known(task.kind) and (task.arguments or task.result):
            done[task.id] = task
        publish(events, task, *more, **named)

    Events.publish_task = note_and_publish
    try:
        yield
    finally:
        Events.publish_task = publish
    for task in done.values():
        check_result(task)
