"""Which tasks and events a caller who is confined to projects may see."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.security.access.scope import ProjectScope
from novacron.tasks.kinds import traits_of

# How the subjects of tasks begin that may be about any project. No name has a space.
ORPHANS_SUBJECT: Final = "orphaned files"
TARGET_SUBJECT: Final = "target "
BACKUP_SUBJECT: Final = "backup "


def project_of_task(kind: str, subject: str) -> str | None:
    """Return None for a task of the cluster, whose subject only looks like a VM's name."""
    visible_to = traits_of(kind).visible_to
    of_any = (ORPHANS_SUBJECT, TARGET_SUBJECT, BACKUP_SUBJECT)
    if visible_to == "no member" or subject.startswith(of_any):
        return None
    project = project_of(subject)
    return project if project != DEFAULT_PROJECT or visible_to == "project" else None


def allows_task(scope: ProjectScope, kind: str, subject: str, at: float = math.inf) -> bool:
    """Return whether the caller may know of a task that was created at the time *at*."""
    project = project_of_task(kind, subject)
    if project is None:
        return not scope.is_member
    return scope.may_use(project) and not scope.predates(project, at)


def lists_task(scope: ProjectScope, kind: str, subject: str, at: float = math.inf) -> bool:
    """Return whether this call's lists show a task."""
    project = project_of_task(kind, subject) or DEFAULT_PROJECT
    is_listed = scope.listed is None or project in scope.listed
    return is_listed and allows_task(scope, kind, subject, at)


def lists_event(
    scope: ProjectScope, kind: str, name: str, data: Mapping[str, object], at: float
) -> bool:
    """Return whether this call's lists show an event."""
    if kind == "node":
        return not scope.is_member and scope.allows(str(data.get("gateway_of", "")))
    if kind == "task":
        return lists_task(scope, str(data.get("task")), name, at)
    return scope.lists(name) and not scope.predates(project_of(name), at)


def event_filter(
    scope: ProjectScope,
) -> Callable[[str, str, Mapping[str, object], float], bool] | None:
    """Return :func:`lists_event`, or None for all events: readers without a filter share work."""
    return None if scope.listed is None else partial(lists_event, scope)
