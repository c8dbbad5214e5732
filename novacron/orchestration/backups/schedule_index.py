"""The schedules of administrators and those of the projects' members, as one mapping by name."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from novacron.cluster.collections.collection import Collection
from novacron.orchestration.backups.records import MEMBER_SCHEDULES, SCHEDULES, Schedule
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.projects import PROJECTS, Project, or_default
from novacron.parsing.project_names import SEPARATOR, project_of


class ScheduleIndex(Mapping[str, Schedule]):
    """The schedules that apply. Like the views that it is made of, never keep it across ``await``.

    A members' schedule does not apply once its project is gone, nor beside an administrator's of
    its name. Both take a node of release b6d326f0, which cannot see it, or a ``cluster restore``.
    """

    def __init__(
        self,
        of_administrators: Mapping[str, Schedule],
        of_members: Mapping[str, Schedule],
        projects: Mapping[str, Project],
    ) -> None:
        self._of_administrators = of_administrators
        self._of_members = of_members
        self._projects = projects

    @classmethod
    def of(cls, cluster: ClusterRecords) -> ScheduleIndex:
        return cls(cluster.view(SCHEDULES), cluster.view(MEMBER_SCHEDULES), cluster.view(PROJECTS))

    def __getitem__(self, name: str) -> Schedule:
        if name in self._of_administrators:
            return self._of_administrators[name]
        schedule, project = self._of_members[name], project_of(name)
        if not belongs_to(schedule, or_default(project, self._projects.get(project))):
            raise KeyError(name)
        return schedule

    def __iter__(self) -> Iterator[str]:
        yield from self._of_administrators
        own = self._of_administrators
        yield from (name for name in self._of_members if name not in own and name in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def for_vms(self, vm_names: Iterable[str]) -> list[Schedule]:
        """Return all schedules but the members' of projects that have none of these VMs."""
        projects = set(map(project_of, vm_names))
        return [
            self[name]
            for name in self
            if name in self._of_administrators or project_of(name) in projects
        ]

    def by_project(self, projects: Iterable[str]) -> dict[str, dict[str, Schedule]]:
        """Return for each of *projects* the schedules that may cover its VMs."""
        found: dict[str, dict[str, Schedule]] = {project: {} for project in projects}
        for name, schedule in self.items():
            for project in {project_of(name)} & found.keys() if SEPARATOR in name else found:
                found[project][name] = schedule
        return found


def belongs_to(schedule: Schedule, project: Project | None) -> bool:
    """Return whether a members' *schedule* is that of *project*, and not of a deleted namesake."""
    return project is not None and project.created_at == schedule.project_created_at


def collection_of(schedule: Schedule) -> Collection[Schedule]:
    return MEMBER_SCHEDULES if schedule.by_members else SCHEDULES
