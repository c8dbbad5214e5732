"""Adds the typed result, the report and what it has made to each task that leaves for a client.

The node that has the client does it, after the filter of projects. So it also holds for the tasks
of earlier releases, shows a member no more than ``result`` does, and no result travels twice
between nodes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from novacron.tasks.kinds import is_known
from novacron.tasks.resources import created_by, resource_of
from novacron.tasks.wording import event_words, words_of

if TYPE_CHECKING:
    from novacron import responses

Json = Mapping[str, Any]


def result_field(kind: str) -> str:
    """Return the member of ``typed_result`` for a *kind* of task."""
    return kind.replace(".", "_")


def resource_in(task: Json) -> responses.TaskResource | None:
    """Return a task's resource, which release b6d326f0 does not state."""
    stated: responses.TaskResource | None = task.get("resource")
    return stated or resource_of(task["kind"], task["subject"], task["result"])


def with_typed_tasks(response: Json) -> Json:
    """Return *response* with its tasks and task events completed; it may itself be one."""
    if "progress" in response and "result" in response:
        return _complete_task(response)
    if "number" in response:
        return _complete_event(response)
    found = dict(response)
    if isinstance(response.get("task"), Mapping):
        found["task"] = _complete_task(response["task"])
    for key in response.keys() & {"tasks", "elsewhere"}:
        found[key] = [*map(_complete_task, response[key])]
    if "events" in response:
        found["events"] = [*map(_complete_event, response["events"])]
    return found


def _complete_task(task: Json) -> Json:
    kind, result, is_done = task["kind"], task["result"], task["state"] == "done"
    resource = resource_in(task)
    return {
        **task,
        **words_of(task),
        "resource": resource,
        "created": created_by(kind, resource, result, is_done=is_done),
        # A later release may have kinds for which this one's schema has no member.
        "typed_result": {result_field(kind): result} if is_done and is_known(kind) else None,
    }


def _complete_event(event: Json) -> Json:
    if event["kind"] != "task" or "task" not in event["data"] or {"resource", "task"} <= {*event}:
        return event
    kind, state, subject = event["data"]["task"], event["data"].get("state"), event["name"]
    return {
        "resource": resource_of(kind, subject, {}),
        "task": event_words(kind, subject, event.get("node", ""), state, None),
        **event,
    }
