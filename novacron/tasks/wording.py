"""Puts a task into an operator's words, once for all clients. Pure.

It needs only what every release reports of a task. So the node that has the client also words the
tasks of earlier releases, and the command line does if it is connected to one.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from novacron.tasks.kinds import traits_of
from novacron.tasks.reports import has_warnings, report_of
from novacron.tasks.requesters import describe_requester
from novacron.tasks.titles import title_of

if TYPE_CHECKING:
    from novacron import responses

Json = Mapping[str, Any]


def words_of(task: Json) -> dict[str, Any]:
    """Return the members of a task's response that are for people.

    The title and the person are those of the task's own node, which knows more, if it states them.
    """
    kind, state, node = task["kind"], task["state"], task.get("node", "")
    report = report_of(kind, state, task.get("result") or {})
    return {
        "title": task.get("title") or title_of(kind, task["subject"], node),
        "started_by": task.get("started_by") or describe_requester(task.get("caller", ""), {}),
        "node": node,
        "steps": task.get("steps", []),
        "routine": is_routine(kind),
        "outcome": outcome_of(state, report),
        "report": report,
    }


def event_words(
    kind: str, subject: str, node: str, state: responses.TaskOutcome, result: Json | None
) -> responses.TaskWords:
    """Return the words for a task's event. Without its *result*, a done task has no known outcome."""
    is_known = result is not None or state != "done"
    return {
        "title": title_of(kind, subject, node),
        "outcome": outcome_of(state, report_of(kind, state, result or {})) if is_known else None,
        "routine": is_routine(kind),
    }


def is_routine(kind: str) -> bool:
    """Return whether tasks of *kind* recur as steps of other work, so that only a failure is news."""
    holds = traits_of(kind).holds
    return holds is not None and holds.is_brief


def outcome_of(
    state: responses.TaskOutcome, report: responses.TaskReport | None
) -> responses.TaskOutcome:
    """Return how a task has gone. One that is done may have failed in part."""
    if state != "done" or report is None:
        return state
    if report["failures"]:
        return "failed"
    return "done with warnings" if has_warnings(report) else "done"
