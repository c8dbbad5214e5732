"""Which projects one call may use, and which it lists. Pure."""

from __future__ import annotations

from typing import Final

from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.record import Record
from novacron.security.access.resources import is_restricted, projects_in
from novacron.security.access.roles import Principal


class ProjectScope(Record):
    """The projects of a call. None stands for all."""

    usable: frozenset[str] | None = None
    listed: frozenset[str] | None = None
    current: str = DEFAULT_PROJECT
    """The project of the names that state none."""
    is_member: bool = False
    """False for a token of tenants or directories, which also reads about the node."""
    networks: frozenset[str] = frozenset()
    """What other projects share with the listed ones."""
    images: frozenset[str] = frozenset()
    pools: frozenset[str] | None = None
    others: frozenset[str] = frozenset()
    """The projects that are not usable, for a caller who may use ``default``."""
    history_starts: frozenset[tuple[str, float]] = frozenset()
    """For a member's projects, the time before which tasks and events are a deleted namesake's."""

    @classmethod
    def of(cls, principal: Principal) -> ProjectScope:
        """Return the scope as far as it follows from *principal*, without the projects' records."""
        if not principal.project and not is_restricted(principal.resources):
            return EVERYTHING
        own = projects_in(principal.resources)
        usable = frozenset(own or [DEFAULT_PROJECT]) if is_restricted(principal.resources) else None
        only = own[0] if len(own) == 1 and not principal.has_other_roles else DEFAULT_PROJECT
        return cls(
            usable,
            frozenset([principal.project]) if principal.project else usable,
            principal.project or only,
            is_member=bool(own) and usable is not None,
        )

    def may_use(self, project: str) -> bool:
        return self.usable is None or project in self.usable

    def allows(self, name: str) -> bool:
        """Return whether the caller may know of the VM, image or network with this full name."""
        return self.usable is None or project_of(name) in self.usable

    def lists(self, name: str) -> bool:
        """Return whether this call's lists show the VM, image or network with this full name."""
        return self.listed is None or project_of(name) in self.listed

    def predates(self, project: str, at: float) -> bool:
        """Return whether the time *at* belongs to a deleted project of the same name."""
        return any(name == project and at < start for name, start in self.history_starts)

    def lists_former_name(self, name: str, vm: str | None, created_at: float | None) -> bool:
        """A VM that is outside a project, and older, may have had *name* in a deleted namesake."""
        project = project_of(name)
        if vm is None or created_at is None or project_of(vm) == project:
            return self.lists(name)
        return self.lists(name) and not self.predates(project, created_at)

    def allows_trash(self, vm_name: str | None, reason: str) -> bool:
        """Orphaned files may be those of any project, also if they were given a VM's name."""
        if vm_name is None or reason == "orphan":
            return not (self.is_member or self.others)
        return self.allows(vm_name)


EVERYTHING: Final = ProjectScope()
