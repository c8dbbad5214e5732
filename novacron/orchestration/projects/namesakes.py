"""Keeps a project apart from a deleted one of the same name. Pure."""

from __future__ import annotations

from typing import Final

from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.frame.records.projects import Deletion, Project
from novacron.parsing.project_names import project_of

CLOCK_MARGIN_SECONDS: Final = 300.0


def history_start(project: Project, deletion: Deletion | None) -> float:
    """Return the time before which tasks and events are those of an earlier project.

    They carry the time of their own node, whose clock may be ahead of the voter's or behind it.
    Release b6d326f0 recorded no *deletion*.
    """
    gap = max(0.0, project.created_at - (deletion.at if deletion else 0.0))
    return project.created_at - min(gap / 2, CLOCK_MARGIN_SECONDS)


def disowned(record: Primary | None, project: str) -> Primary | None:
    """Return *record* without its right to return, if its VM has left the deleted *project*."""
    if record is None or record.is_here or not record.former:
        return record
    if project_of(record.former.get("name", record.name)) != project:
        return record
    # Every release gives back what the VM had only if it comes from this pairing.
    former = record.former | {"pairing": ""}
    return record.model_copy(update={"former": former, "is_disowned": True})
