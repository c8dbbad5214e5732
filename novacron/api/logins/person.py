"""A logged-in person's rights, and the one principal that they give for a call."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from novacron.api.logins.records import Directory, Group, Login, Provider, Roles, User, group_key
from novacron.orchestration.frame.records.projects import Project
from novacron.pacing.rates import address_key
from novacron.parsing.project_names import DEFAULT_PROJECT
from novacron.record import Record
from novacron.security.access import resources
from novacron.security.access.policy import RULES
from novacron.security.access.roles import Principal, Role

if TYPE_CHECKING:
    from novacron import responses

_LADDER: Final = (Role.VIEWER, Role.OPERATOR, Role.ADMIN)


class Rights(Record):
    role: Role | None  # In the whole cluster.
    projects: Mapping[str, Role]

    @property
    def allow_anything(self) -> bool:
        return self.role is not None or bool(self.projects)


def live_grants(roles: Roles, projects: Mapping[str, Project]) -> dict[str, Role]:
    """Return the role in each project, without the grants of projects that were deleted."""
    return {
        name: grant.role
        for name, grant in sorted(roles.grants.items())
        if name == DEFAULT_PROJECT
        or (name in projects and projects[name].created_at == grant.project_created_at)
    }


def combine(sources: Iterable[Roles], projects: Mapping[str, Project]) -> Rights:
    """Return the highest of the roles of a user and their groups, in the cluster and each project."""
    role: Role | None = None
    granted: dict[str, Role] = {}
    for roles in sources:
        if roles.role is not None and (role is None or roles.role.allows(role)):
            role = roles.role
        for name, one in live_grants(roles, projects).items():
            if one.allows(granted.get(name, one)):
                granted[name] = one
    return Rights(role, dict(sorted(granted.items())))


def has_roles(roles: Roles, projects: Mapping[str, Project]) -> bool:
    return roles.role is not None or bool(live_grants(roles, projects))


def rights_of(
    user: User,
    provider: Provider | None,
    directory: Directory | None,
    groups: Mapping[str, Group],
    projects: Mapping[str, Project],
) -> Rights:
    """Return what *user* may do. Any but a local one needs their source, and a group with a role."""
    own = [groups[key] for key in map(group_key, user.groups) if key in groups]
    if user.source == "directory":
        has_source = directory is not None
    else:
        has_source = provider is not None and provider.issuer == user.issuer
    is_admitted = not user.issuer or (has_source and any(has_roles(one, projects) for one in own))
    return combine([user, *own] if is_admitted and not user.disabled else [], projects)


class Person:
    """A valid login whose *rights* allow something."""

    def __init__(self, login_id: str, login: Login, rights: Rights, *, has_totp: bool) -> None:
        self.login_id, self.login, self.rights = login_id, login, rights
        self.name, self._has_totp = login.user, has_totp
        self.address_key = address_key(login.address) if login.origin else ""
        self._by_role: dict[Role | None, Principal] = {
            needed: principal for needed in _LADDER if (principal := self._narrow(needed))
        }
        self.strongest = [*self._by_role.values()][-1]
        """The principal with the highest role."""

    def principal_for(self, action: str) -> Principal:
        """Return the principal of a call. If no role suffices, the policy denies the strongest."""
        return self._by_role.get(RULES[action].role, self.strongest)

    def still_covers(self, earlier: Principal, action: str) -> bool:
        """Return whether *action* may go on in every project in which it began as *earlier*."""
        now = self._by_role.get(RULES[action].role)
        return now is not None and (
            "*" in now.resources or set(earlier.resources) <= set(now.resources)
        )

    def describe(self, caller: responses.CallerView) -> responses.CallerView:
        """Return *caller* with the person's roles and login."""
        return {
            **caller,
            "cluster_role": self.rights.role and self.rights.role.value,
            "projects": project_roles(self.rights.projects),
            "login": describe_login(self.login_id, self.login, self.login_id),
            "has_totp": self._has_totp,
        }

    def _narrow(self, needed: Role) -> Principal | None:
        role, projects = self.rights
        if role is not None and role.allows(needed):
            return Principal("user", self.name, role)
        sufficient = {name: one for name, one in projects.items() if one.allows(needed)}
        if not sufficient:
            return None
        lowest = min(sufficient.values(), key=_LADDER.index)
        patterns, others = (
            tuple(map(resources.project, sufficient)),
            len(sufficient) < len(projects),
        )
        return Principal(
            "user", self.name, lowest, patterns, has_other_roles=others or role is not None
        )


def describe_login(id: str, login: Login, current: str) -> responses.LoginView:
    return {
        "id": id,
        "user": login.user,
        "client": "browser" if login.origin else "program",
        "address": login.address,
        "created_at": login.created_at,
        "expires_at": login.expires_at,
        "current": id == current,
    }


def project_roles(roles: Mapping[str, Role]) -> list[responses.ProjectRole]:
    return [{"project": name, "role": role.value} for name, role in roles.items()]
