"""Keeps a project apart from a deleted one of the same name. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Container, Mapping
from typing import Final

from novacron.cluster.collections.collection import Collection, T
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.frame.records.projects import DELETIONS, PROJECTS, Deletion, Project
from novacron.parsing.project_names import project_of

CLOCK_MARGIN_SECONDS: Final = 300.0


def history_start(project: Project, deletion: Deletion | None) -> float:
    """Return the time before which tasks and events are those of an earlier project.

    They carry the time of their own node, whose clock may be ahead of the voter's or behind it.
    Release b6d326f0 recorded no *deletion*.
    """
    gap = max(0.0, project.created_at - (deletion.at if deletion else 0.0))
    return project.created_at - min(gap / 2, CLOCK_MARGIN_SECONDS)


def without_shares(project: Project, owners: Container[str]) -> Project:
    """Return *project* without what the projects *owners* share with it."""
    networks = tuple(name for name in project.networks if project_of(name) not in owners)
    images = tuple(name for name in project.images if project_of(name) not in owners)
    return project.model_copy(update={"networks": networks, "images": images})


def disowned(record: Primary | None, project: str) -> Primary | None:
    """Return *record* without its right to return, if its VM has left the deleted *project*."""
    if record is None or record.is_here or not record.former:
        return record
    if project_of(record.former.get("name", record.name)) != project:
        return record
    # Every release gives back what the VM had only if it comes from this pairing.
    former = record.former | {"pairing": ""}
    return record.model_copy(update={"former": former, "is_disowned": True})


def without_ended_rights(
    saved: Mapping[str, bytes], live: Mapping[str, bytes], now: float
) -> tuple[dict[str, bytes], list[str]]:
    """Return the *saved* records as a cluster restore may write them, and what is left out.

    A deleted project returns as a new one, since tokens and grants are tied to its creation time.
    """
    former, present = _decoded(PROJECTS, saved), _decoded(PROJECTS, live)
    deletions = _decoded(DELETIONS, live)
    replaced = {
        name
        for name, project in present.items()
        if project.created_at != (former[name].created_at if name in former else 0.0)
    }
    records, skipped = dict(saved), []
    for name in sorted(former.keys() - present.keys()):
        old, new = former[name], without_shares(former[name], replaced)
        skipped += [
            f"sharing {shared} with {name}: project {project_of(shared)} is newer than the backup"
            for shared in (*old.networks, *old.images)
            if project_of(shared) in replaced
        ]
        if name in deletions and deletions[name].at >= old.created_at:
            new = new.model_copy(update={"created_at": now})
            skipped.append(
                f"the tokens and grants of project {name}: they ended when it was deleted"
            )
        if new != old:
            records[PROJECTS.prefix + name] = PROJECTS.put(name, new).value
    return records, skipped


def _decoded(collection: Collection[T], records: Mapping[str, bytes]) -> dict[str, T]:
    found = {}
    for key, value in records.items():
        if key.startswith(collection.prefix):
            with contextlib.suppress(ValueError):  # The nodes ignore it too.
                found[key.removeprefix(collection.prefix)] = collection.decode(value)
    return found
