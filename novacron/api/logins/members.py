"""The people of one project: who they are, and their roles when the project gets another name."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

import trio

from novacron.api.logins.accounts import QUORUM_TIMEOUT_SECONDS, Accounts, quorum_needed
from novacron.api.logins.person import live_grants
from novacron.api.logins.records import GROUPS, USERS, Grant, Roles
from novacron.errors import NovaCronError
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cluster.collections.collection import Collection

MAX_CONCURRENT_UPDATES: Final = 32

_Holder = TypeVar("_Holder", bound=Roles)


class ProjectKey(Record):
    """What a grant is tied to."""

    name: str
    created_at: float


async def list_members(accounts: Accounts, project: str) -> responses.ProjectMembers:
    """List who has a role in *project* itself. It says nothing of their roles elsewhere."""
    await accounts.load()
    projects = accounts.view(PROJECTS)
    groups = {
        group.name: role
        for group in accounts.view(GROUPS).values()
        if project in group.grants and (role := live_grants(group, projects).get(project))
    }
    users = {
        name: role
        for name, user in accounts.view(USERS).items()
        # Working out a user's rights costs a hash for each of their groups.
        if project in user.grants or not groups.keys().isdisjoint(user.groups)
        if (role := accounts.rights(user).projects.get(project))
    }
    return {
        "users": [{"name": name, "role": users[name].value} for name in sorted(users)],
        "groups": [{"name": name, "role": groups[name].value} for name in sorted(groups)],
    }


async def copy_grants(accounts: Accounts, old: ProjectKey, new: ProjectKey) -> None:
    """Give every user and group their role of the project *old* in the project *new*.

    A grant counts only while its project exists, so the one commit that replaces the project moves
    all roles. Any other change of a holder's grants drops those that do not count, and so a role
    that is revoked meanwhile does not return.
    """
    await _copy_in(accounts, GROUPS, old, new)
    await _copy_in(accounts, USERS, old, new)


async def _copy_in(
    accounts: Accounts, collection: Collection[_Holder], old: ProjectKey, new: ProjectKey
) -> None:
    def with_copy(holder: _Holder | None) -> _Holder | None:
        grant = holder.grants.get(old.name) if holder else None
        if holder is None or grant is None or grant.project_created_at != old.created_at:
            return holder
        copy = Grant(role=grant.role, project_created_at=new.created_at)
        return holder.model_copy(update={"grants": {**holder.grants, new.name: copy}})

    async def update_some() -> None:
        try:
            while keys and not errors:
                await collections.update(
                    collection, keys.pop(), with_copy, within=QUORUM_TIMEOUT_SECONDS
                )
        except NovaCronError as exc:
            errors.append(exc)

    collections = await accounts.writable()
    errors: list[NovaCronError] = []
    with quorum_needed():
        holders = await collections.read_all(collection, within=QUORUM_TIMEOUT_SECONDS)
        keys = [key for key, holder in holders.items() if with_copy(holder) != holder]
        async with trio.open_nursery() as nursery:
            for _ in range(min(len(keys), MAX_CONCURRENT_UPDATES)):
                nursery.start_soon(update_some)
        if errors:
            raise errors[0]
