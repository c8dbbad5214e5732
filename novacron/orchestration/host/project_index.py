"""The ids of VMs by project, so that a member's list does not look at the VMs of others."""

from __future__ import annotations

from collections.abc import Collection

from novacron.parsing.project_names import project_of
from novacron.units import VmId


class ProjectIndex:
    def __init__(self) -> None:
        self._ids: dict[str, set[VmId]] = {}
        self._projects: dict[VmId, str] = {}

    def update(self, id: VmId, name: str | None) -> None:
        """Note the full name of a VM, or None once it is gone."""
        if (before := self._projects.pop(id, None)) is not None:
            self._ids[before].remove(id)
            if not self._ids[before]:
                del self._ids[before]
        if name is not None:
            project = self._projects[id] = project_of(name)
            self._ids.setdefault(project, set()).add(id)

    def ids_in(self, projects: Collection[str]) -> set[VmId]:
        return {id for project in projects for id in self._ids.get(project, ())}
