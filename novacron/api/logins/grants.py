"""The list of users, and the roles of users and groups in the cluster and in projects."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

from novacron.api.logins.accounts import (
    QUORUM_TIMEOUT_SECONDS,
    Account,
    Accounts,
    Changes,
    existing,
    quorum_needed,
    without_logins,
)
from novacron.api.logins.errors import (
    AccountConflictError,
    AccountInvalidError,
    AccountNotFoundError,
)
from novacron.api.logins.ledger import MAX_PURGED
from novacron.api.logins.namesakes import namesakes, with_same_subject
from novacron.api.logins.person import has_roles, live_grants, project_roles
from novacron.api.logins.records import (
    CREDENTIALS,
    GROUPS,
    LOGINS,
    USERS,
    Grant,
    Group,
    Roles,
    User,
    group_key,
)
from novacron.orchestration.frame.records.projects import (
    PROJECTS,
    all_projects,
    project_id,
    project_name,
)
from novacron.parsing.project_names import DEFAULT_PROJECT
from novacron.security.access.roles import Role
from novacron.tasks import conditions

if TYPE_CHECKING:
    from novacron import responses

MAX_GROUPS: Final = 1000
MAX_GRANTS: Final = 256  # Of one user or group.

_Holder = TypeVar("_Holder", bound=Roles)


class Grants:
    def __init__(self, accounts: Accounts) -> None:
        self._accounts = accounts

    async def list_users(self) -> list[responses.UserView]:
        await self._accounts.load()
        return [self._describe(*item) for item in sorted(self._accounts.view(USERS).items())]

    async def read_user(self, name: str) -> responses.UserView:
        await self._accounts.load()
        users = self._accounts.view(USERS)
        user = existing(name, users.get(name))
        described = self._describe(name, user)
        others: list[responses.Namesake] = [
            {"name": other, "disabled": users[other].disabled}
            for other in namesakes(users, name, user)
            if users[other].disabled or self._accounts.rights(users[other]).allow_anything
        ]
        return {**described, "namesakes": others} if others else described

    async def edit_user(self, name: str, role: str | None, disabled: bool | None) -> None:
        """Set the cluster role ("none" removes it) and whether the user is disabled; None keeps."""
        fields: dict[str, object] = {}
        if role is not None:
            fields["role"] = None if role == "none" else Role(role)
        if disabled is not None:
            fields["disabled"] = disabled
        await self._change_user(name, lambda user: user.model_copy(update=fields))
        if disabled:
            await self._disable_same_subject(name)

    async def _disable_same_subject(self, name: str) -> None:
        """End the access that the person has as a user of another issuer."""
        collections = await self._accounts.writable()
        with quorum_needed():
            users = await collections.read_all(USERS, within=QUORUM_TIMEOUT_SECONDS)
        user = existing(name, users.get(name))
        for other in with_same_subject(users, name, user):

            def plan(account: Account, other: str = other) -> Changes:
                if account.user is None or account.user.subject != user.subject:
                    return []
                disabled = without_logins(account.user).model_copy(update={"disabled": True})
                return [USERS.put(other, disabled)]

            await self._accounts.update(other, plan)

    async def remove_user(self, name: str) -> responses.UserView:
        removed = await self.read_user(name)
        logins = [id for id, login in self._accounts.view(LOGINS).items() if login.user == name]
        changes = [USERS.delete(name), CREDENTIALS.delete(name)]
        changes += map(LOGINS.delete, logins[:MAX_PURGED])

        def plan(account: Account) -> Changes:
            conditions.check("user", existing(name, account.user))
            return changes

        if conditions.is_conditional("user"):
            await self._accounts.update(name, plan)
        else:
            await self._accounts.commit([], changes)
        return removed

    async def read_grant(self, project: str, name: str) -> responses.UserGrant:
        user = await self.read_user(name)
        projects = all_projects(self._accounts.view(PROJECTS))
        project = project_name(project, projects)
        for grant in user["grants"]:
            if grant["project"] == project:
                id = project_id(project, projects[project])
                return {
                    "id": f"{name}/{id}",
                    "user": name,
                    "project": project,
                    "project_id": id,
                    "role": grant["role"],
                }
        raise _no_grant_error(name, project)

    async def grant(self, project: str, name: str, role: Role) -> None:
        project = await self._project_name(project)
        grant = await self._new_grant(project, role)

        def with_grant(user: User) -> User:
            conditions.check_absent("grant", exists=project in self._live_grants(user))
            return self._with_grant(user, project, grant)

        await self._change_user(name, with_grant)

    async def revoke(self, project: str, name: str) -> None:
        project = await self._project_name(project)

        def without_grant(user: User) -> User:
            if project not in self._live_grants(user):
                raise _no_grant_error(name, project)
            return self._with_grant(user, project, None)

        await self._change_user(name, without_grant)

    async def _project_name(self, reference: str) -> str:
        await self._accounts.load()
        return project_name(reference, self._accounts.view(PROJECTS))

    async def read_group(self, reference: str) -> responses.GroupView:
        await self._accounts.load()
        groups = self._accounts.view(GROUPS)
        group = groups.get(group_key(reference)) or groups.get(reference)
        if group is None or not self._has_roles(group):
            raise AccountNotFoundError(
                f"the group {reference} has no role",
                remedy="see `novacron group list`; letter case matters in a group's name",
                missing="group",
            )
        return self._describe_group(group)

    async def list_groups(self) -> list[responses.GroupView]:
        await self._accounts.load()
        groups = sorted(self._accounts.view(GROUPS).values(), key=lambda group: group.name)
        return [self._describe_group(one) for one in groups if self._has_roles(one)]

    async def map_group(self, name: str, role: Role, project: str | None) -> responses.GroupView:
        grant = None if project is None else await self._new_grant(project, role)

        def with_role(group: Group) -> Group:
            known = self._accounts.view(GROUPS)
            if (
                group_key(name) not in known
                and sum(map(self._has_roles, known.values())) >= MAX_GROUPS
            ):
                raise AccountConflictError(
                    "cannot map another group",
                    why=f"{MAX_GROUPS} groups have roles, which is the limit",
                    remedy="take the roles of unused groups away with `novacron group unmap`",
                )
            if project is None:
                return group.model_copy(update={"role": role})
            return self._with_grant(group, project, grant)

        await self._accounts.delete_logins_without_rights()
        return await self._change_group(name, with_role)

    async def unmap_group(self, name: str, project: str | None) -> responses.GroupView:
        """Take away a group's role in *project*, or else all its roles."""

        def without_role(group: Group) -> Group:
            if not (project in self._live_grants(group) if project else self._has_roles(group)):
                where = f" in the project {project}" if project else ""
                raise AccountNotFoundError(
                    f"the group {name} has no role{where}",
                    remedy="see `novacron group list`; letter case matters in a group's name",
                    missing="group",
                )
            return self._with_grant(group, project, None) if project else Group(name=name)

        return await self._change_group(name, without_role)

    async def _new_grant(self, project: str, role: Role) -> Grant:
        if role is Role.ADMIN:
            raise AccountInvalidError(
                "the role admin applies to the whole cluster",
                remedy="use viewer or operator in a project, or leave the project out",
            )
        if project == DEFAULT_PROJECT:
            return Grant(role=role, project_created_at=0.0)
        collections = await self._accounts.writable()
        with quorum_needed():
            found, _ = await collections.read(PROJECTS, project, within=QUORUM_TIMEOUT_SECONDS)
        if found is None:
            raise AccountNotFoundError(
                f"project {project} not found",
                remedy="list the projects with `novacron project list`, or create it first",
                missing="project",
            )
        return Grant(role=role, project_created_at=found.created_at)

    def _with_grant(self, holder: _Holder, project: str, grant: Grant | None) -> _Holder:
        """Return *holder* with this grant in *project* or none, and without those of past projects."""
        grants = {
            name: holder.grants[name] for name in self._live_grants(holder) if name != project
        }
        if grant is not None:
            grants[project] = grant
        if len(grants) > MAX_GRANTS:
            raise AccountConflictError(
                "cannot grant a role in another project",
                why=f"a user or a group can have roles in at most {MAX_GRANTS} projects",
                remedy="revoke unused grants, or give a role in the whole cluster",
            )
        return holder.model_copy(update={"grants": grants})

    async def _change_user(self, name: str, change: Callable[[User], User]) -> None:
        def plan(account: Account) -> Changes:
            before = existing(name, account.user)
            conditions.check("user", before)
            user = change(before)
            # Logins end with the last role, and must not work again with the next one.
            if not all(self._accounts.rights(one).allow_anything for one in (before, user)):
                user = without_logins(user)
            return [USERS.put(name, user)]

        await self._accounts.update(name, plan)

    async def _change_group(
        self, name: str, change: Callable[[Group], Group]
    ) -> responses.GroupView:
        def plan(stored: Group | None) -> Group | None:
            conditions.check("group", stored if stored and self._has_roles(stored) else None)
            group = change(stored or Group(name=name))
            return group if self._has_roles(group) else None

        collections = await self._accounts.writable()
        with quorum_needed():
            group = await collections.update(
                GROUPS, group_key(name), plan, within=QUORUM_TIMEOUT_SECONDS
            )
        return self._describe_group(group or Group(name=name))

    def _live_grants(self, holder: Roles) -> dict[str, Role]:
        return live_grants(holder, self._accounts.view(PROJECTS))

    def _has_roles(self, holder: Roles) -> bool:
        return has_roles(holder, self._accounts.view(PROJECTS))

    def _describe_group(self, group: Group) -> responses.GroupView:
        conditions.show("group", group)
        return {
            "name": group.name,
            "id": group_key(group.name),
            "role": group.role and group.role.value,
            "grants": project_roles(self._live_grants(group)),
        }

    def _describe(self, name: str, user: User) -> responses.UserView:
        conditions.show("user", user)
        rights = self._accounts.rights(user)
        credentials = self._accounts.view(CREDENTIALS).get(name)
        view: responses.UserView = {
            "name": name,
            "source": user.source,
            "issuer": user.issuer if user.source == "provider" else None,
            "subject": user.subject or None,
            "groups": list(user.groups),
            "role": user.role and user.role.value,
            "grants": project_roles(self._live_grants(user)),
            "cluster_role": rights.role and rights.role.value,
            "projects": project_roles(rights.projects),
            "disabled": user.disabled,
            "has_totp": user.has_totp,
            "has_temporary_password": credentials is not None and credentials.is_temporary,
            "created_at": user.created_at,
            "last_login_at": user.last_login_at,
        }
        if user.source == "directory":
            view["directory_state"] = user.directory_state
        return view


def _no_grant_error(name: str, project: str) -> AccountNotFoundError:
    return AccountNotFoundError(
        f"{name} has no grant of their own in the project {project}",
        remedy=f"see `novacron user show {name}`; `novacron group unmap` takes a group's role away",
        missing="grant",
    )
