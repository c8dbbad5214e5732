"""Which project a backup belongs to. Pure.

The name in a backup proves nothing: a project may be deleted or renamed, and clusters may share a
target. So a backup carries the id of its project. What no project certainly owns is the
administrators', until they give it to one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from itertools import groupby

from novacron.orchestration.backups.records import Gift, Gifts
from novacron.orchestration.frame.records.projects import Project, all_projects, project_id
from novacron.parsing.project_names import DEFAULT_PROJECT, in_project, project_of
from novacron.units import VmId
from novacron.vm.backups.index import Backup


class Owners:
    """*name_of_vm* returns the name of a VM that the *cluster* has, or else None."""

    def __init__(
        self,
        projects: Mapping[str, Project],
        gifts: Mapping[str, Gifts],
        cluster: str,
        name_of_vm: Callable[[VmId], str | None],
    ) -> None:
        self._projects = all_projects(projects)
        self._by_id = {project_id(name, one): name for name, one in self._projects.items()}
        self._gifts = gifts
        self._cluster = cluster
        self._name_of_vm = name_of_vm

    def owner(self, backup: Backup) -> str | None:
        """Return the present name of the project that owns *backup*, as its target lists it."""
        given = self._gifts.get(backup.vm_id)
        for gift in reversed(given.gifts if given else ()):
            if _includes(gift, project_of(backup.vm_name), backup.created_at):
                return self._by_id.get(gift.project_id)
        if (name := project_of(backup.vm_name)) == DEFAULT_PROJECT:
            return name  # It has no predecessor, and the same id in every cluster.
        if backup.project_id in self._by_id:
            return self._by_id[backup.project_id]
        if (project := self._projects.get(name)) is None:
            return None
        if backup.cluster != self._cluster:
            # Only a change of site keeps a VM's id, and that site was granted this project.
            vm_name = self._name_of_vm(backup.vm_id)
            return name if vm_name and project_of(vm_name) == name else None
        # Release 290191266 stored no id.
        return name if not backup.project_id and backup.created_at >= project.created_at else None

    def attributed(self, backup: Backup) -> Backup:
        """Return *backup* under the name that its VM has in the owning project, or as unowned."""
        if (owner := self.owner(backup)) is None:
            return backup._replace(is_unowned=True)
        if owner == project_of(backup.vm_name):
            return backup
        return backup._replace(vm_name=in_project(owner, backup.vm_name))


def gifts_of(backups: Iterable[Backup], chosen: Container[str], to: str) -> dict[VmId, list[Gift]]:
    """Return what gives those with the *chosen* ids to the project with the id *to*, by VM.

    *backups* are all of a target, oldest first, so that no gift spans one that is not chosen.
    """
    by_origin: dict[tuple[VmId, str], list[Backup]] = defaultdict(list)
    for backup in backups:
        by_origin[backup.vm_id, project_of(backup.vm_name)].append(backup)
    gifts: dict[VmId, list[Gift]] = defaultdict(list)
    for (vm_id, made_in), own in by_origin.items():
        for is_chosen, run in groupby(own, lambda one: one.id in chosen):
            if is_chosen:
                times = [one.created_at for one in run]
                gift = Gift(project_id=to, made_in=made_in, since=times[0], until=times[-1])
                gifts[vm_id].append(gift)
    return gifts


def with_gifts(new: Sequence[Gift], old: Gifts | None) -> Gifts:
    """Return *old* with the *new* gifts, and without those that they wholly replace."""
    kept = (
        one
        for one in (old.gifts if old else ())
        if not any(_includes(gift, one.made_in, one.since, one.until) for gift in new)
    )
    return Gifts(gifts=(*kept, *new))


def _includes(gift: Gift, made_in: str, *times: float) -> bool:
    return gift.made_in == made_in and all(gift.since <= at <= gift.until for at in times)
