"""Creates, changes, renames, shows and deletes projects. Changes need a voter; views do not."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import StateError, StateUnavailableError, VoterRequiredError
from novacron.cluster.state.store import Expect, Put
from novacron.errors import Missing, NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords, with_assumed
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.frame.records.projects import (
    DELETIONS,
    PROJECTS,
    RESERVATIONS,
    TRASH_KEY,
    Deletion,
    Project,
    all_projects,
    or_default,
    project_id,
    without_shares,
)
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.promises import Change, Ending, RecordChange
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.nodes.neighbours import Neighbour, Neighbours
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.census import away_vms
from novacron.orchestration.nodes.vm_history.core import AwayVm
from novacron.orchestration.projects.contents import ProjectContents
from novacron.orchestration.projects.core import NOTHING, Use, not_found_error
from novacron.orchestration.projects.ledger import BRIEF_SECONDS
from novacron.orchestration.projects.namesakes import disowned
from novacron.orchestration.projects.requests import (
    NO_LIMIT,
    CreateProject,
    EditProject,
    ProjectSettings,
)
from novacron.orchestration.projects.usage import Usage
from novacron.pacing import clock
from novacron.parsing.project_names import (
    DEFAULT_PROJECT,
    TEST_PROJECT_MARK,
    full_name,
    is_test_project,
    project_of,
    short_name,
)
from novacron.tasks import conditions
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.storage.pools import Pools
from novacron.vm.versions import PROJECTS_SPEC_VERSION

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cluster.collections.service import Collections

MAX_PROJECTS: Final = 1000
"""With ``default``. A metric may have as many series."""
MAX_NAMED: Final = 5
DELETE_ATTEMPTS: Final = 3
DELETE_RETRY_SECONDS: Final = 0.3

_Successor = tuple[Sequence[Expect], Sequence[Put]]
_Succession = Callable[["Collections", Project], Awaitable[_Successor]]


class ProjectAdministration:
    def __init__(
        self,
        cluster: ClusterRecords,
        pools: Pools,
        neighbours: Neighbours,
        usage: Usage,
        contents: ProjectContents,
        inventory: Inventory,
    ) -> None:
        self._cluster = cluster
        self._pools = pools
        self._neighbours = neighbours
        self._usage = usage
        self._contents = contents
        self._inventory = inventory

    async def list(self) -> responses.ProjectList:
        await self._cluster.load(BRIEF_SECONDS)
        used, projects = self._usage.by_project(), all_projects(self._cluster.view(PROJECTS))
        return {
            "projects": [
                self._describe(name, projects[name], used.get(name, NOTHING))
                for name in sorted(projects)
            ]
        }

    async def view(self, name: str) -> responses.Project:
        conditions.show("project", project := await self._find(name))
        return self._describe(name, project, self._usage.by_project().get(name, NOTHING))

    async def _find(self, name: str) -> Project:
        if (collections := await self._cluster.load(BRIEF_SECONDS)) is not None:
            # It may have been changed through another node a moment ago.
            with contextlib.suppress(StateError):
                await collections.read(PROJECTS, name, within=BRIEF_SECONDS)
        if (project := or_default(name, self._cluster.view(PROJECTS).get(name))) is None:
            raise not_found_error(name)
        return project

    async def create(self, request: CreateProject) -> responses.Project:
        await self.add(request.name, await self._check_new(request))
        return await self.view(request.name)

    async def plan_create(self, request: CreateProject) -> Change:
        name, project = request.name, await self._check_new(request)
        await self._cluster.load(BRIEF_SECONDS)
        _check_absent(name, self._cluster.view(PROJECTS).get(name))
        return Change(
            records=[RecordChange(PROJECTS.name, name, project)],
            check=partial(self._require_release, f"cannot create project {name}"),
        )

    async def _check_new(self, request: CreateProject) -> Project:
        name = request.name
        if is_test_project(name) and not (request.description or "").startswith(TEST_PROJECT_MARK):
            raise VmInvalidError(
                f"cannot create project {name}",
                why="such names are those of `novacron cluster test`, and no schedule backs them up",
                remedy="choose another name",
            )
        await self._neighbours.query_changes()
        settings = await self._resolve(request, None, f"cannot create project {name}")
        return _edited(Project(created_at=0.0), settings)

    async def add(self, name: str, project: Project) -> None:
        """Store a new project. Raises NovaCronError."""
        what = f"cannot create project {name}"

        def unless_taken(old: Project | None) -> Project:
            _check_absent(name, old)
            return project.model_copy(update={"created_at": clock.wall()})

        await self._require_release(what)
        collections = await self._as_voter(what)
        if len(all_projects(collections.view(PROJECTS))) >= MAX_PROJECTS:
            raise VmConflictError(
                what, why=f"a cluster can have {MAX_PROJECTS} projects", remedy="delete one first"
            )
        await _clear_remains(collections, name)
        await collections.update(PROJECTS, name, unless_taken)

    async def edit(self, request: EditProject) -> responses.Project:
        name, what = request.project, f"cannot change project {request.project}"
        collections = await self._as_voter(what)
        settings = await self._check_edit(request, (await collections.read(PROJECTS, name))[0])

        def change(old: Project | None) -> Project | None:
            if (project := or_default(name, old)) is None:
                raise not_found_error(name)
            conditions.check("project", project)
            new = _edited(project, settings)
            # Without a record, `default` again costs nothing.
            return None if new == or_default(name, None) else new

        await collections.update(PROJECTS, name, change)
        return await self.view(name)

    async def _check_edit(self, request: EditProject, record: Project | None) -> ProjectSettings:
        what = f"cannot change project {request.project}"
        if record is None and request.project == DEFAULT_PROJECT:
            await self._require_release(what)
        return await self._resolve(request, record, what)

    async def plan_edit(self, request: EditProject) -> Change:
        """A project's VMs keep what they have. Only the retention of its members' schedules follows."""
        name, old = request.project, await self._find(request.project)
        new, names = (
            _edited(old, request),
            {id: vm.name for id, vm in self._cluster.view(VMS).items()},
        )
        names |= {id: vm.name for id, vm in self._inventory.vms.items()}
        return Change(
            records=[RecordChange(PROJECTS.name, name, new)],
            concerns=[
                id
                for id, vm in names.items()
                if new.allows != old.allows and project_of(vm) == name
            ],
            components=["backups"],
            check=partial(self._check_edit, request, self._cluster.view(PROJECTS).get(name)),
        )

    async def plan_removal(self, name: str, new_name: str = "") -> Change:
        """Plan a deletion, or with *new_name* a renaming. Both are refused while it has VMs here."""
        await self._find(name)
        return Change(
            endings=[
                Ending(vm.name, vm.id, "site_copy", vm.site, f"its way back from site {vm.site}")
                for vm in self._away_vms(name)
            ],
            check=partial(self._check_rename, name, new_name)
            if new_name
            else partial(self._delete, name, dry_run=True),
        )

    async def delete(self, name: str) -> responses.Deleted:
        await self._delete(name, dry_run=False)
        return {"deleted": name, "notes": [*await self._after_removal(name)]}

    async def _delete(self, name: str, *, dry_run: bool) -> None:
        what = f"cannot delete project {name}"
        if found := await self._remove_if_empty(name, what, dry_run=dry_run):
            remedy = "delete those first; `novacron trash purge` empties the trash"
            if "replicas of" in found and "VMs" not in found:
                remedy += ", `replica delete` removes a replica"
            if any("site" in kind for kind in found):
                remedy += (
                    ", `site unprotect` removes a protection, and `site edit --projects` a grant"
                )
            raise _not_empty_error(what, found, remedy)

    async def rename(
        self, name: str, new_name: str, copy_roles: Callable[[Project, Project], Awaitable[None]]
    ) -> responses.ProjectRenamed:
        """Replace an empty project with one of *new_name*. All that it holds has its name in front.

        *copy_roles* gives the members of the first record their roles in the second.
        """
        renamed: list[Project] = []

        async def successor(collections: Collections, old: Project) -> _Successor:
            await _check_name_free(collections, name, new_name)
            await _clear_remains(collections, new_name)
            new = old.model_copy(
                update={"created_at": clock.wall(), "first_id": project_id(name, old)}
            )
            await copy_roles(old, new)
            renamed[:] = old, new
            return [PROJECTS.expect(new_name, None)], [PROJECTS.put(new_name, new)]

        await self._replace(name, new_name, successor)
        notes = [
            f"the tokens of project {name} have ended; create new ones for {new_name}",
            f"backups of its former VMs are now listed as {new_name}_…; those that an earlier "
            f"release made need `novacron backup give --made-in {name} --to-project {new_name}`",
            *await self._after_removal(name),
        ]
        try:
            await copy_roles(*renamed)  # Those that were granted since the first time.
        except NovaCronError:
            notes.append("a role that was granted during the renaming may be missing")
        return {"name": new_name, "former_name": name, "notes": notes}

    async def _check_rename(self, name: str, new_name: str) -> None:
        await self._replace(name, new_name, None)
        await _check_name_free(await self._cluster.start(), name, new_name)

    async def _replace(self, name: str, new_name: str, successor: _Succession | None) -> None:
        """Without a *successor* it is a dry run."""
        what = f"cannot rename project {name} to {new_name}"
        if is_test_project(name) or is_test_project(new_name):
            raise VmInvalidError(
                what,
                why="such names are those of `novacron cluster test`",
                remedy="choose another name, or create a new project",
            )
        if found := await self._remove_if_empty(name, what, successor, dry_run=successor is None):
            vm = short_name(min(found.get("VMs", ["VM"])))
            remedy = (
                f"create project {new_name} with the same settings and roles, move each VM with "
                f"`novacron vm rename {name}_{vm} {new_name}_{vm}`, and delete project {name}"
                if "VMs" in found
                else "delete those first, or create a project of the new name beside it"
            )
            raise _not_empty_error(what, found, remedy)

    async def _remove_if_empty(
        self,
        name: str,
        what: str,
        successor: _Succession | None = None,
        *,
        dry_run: bool,
    ) -> dict[str, set[str]]:
        """Remove a project, in one commit with what *successor* returns; or return what it holds."""
        if name == DEFAULT_PROJECT:
            raise VmInvalidError(what, why="it holds everything that names no other project")
        collections = await (self._cluster.start() if dry_run else self._as_voter(what))
        found: dict[str, set[str]] = {}
        for attempt in range(DELETE_ATTEMPTS):
            # The catalog may still list a VM that was deleted a moment ago.
            await trio.sleep(DELETE_RETRY_SECONDS if attempt else 0)
            record, project_revision = await collections.read(PROJECTS, name)
            if record is None:
                raise not_found_error(name)
            conditions.check("project", record)
            # Whatever is added after the nodes have answered changes this revision.
            _, revision = await collections.read(RESERVATIONS, name)
            found = await self._contents.find(name, what)
            if found.keys() - {"VMs", "replicas of"}:
                break
            if found:
                continue
            if dry_run:
                return {}
            expected, changes = await successor(collections, record) if successor else ((), ())
            deletion = DELETIONS.put(name, Deletion(at=max(clock.wall(), record.created_at)))
            if await collections.commit(
                [
                    PROJECTS.expect(name, project_revision),
                    RESERVATIONS.expect(name, revision),
                    *expected,
                ],
                [PROJECTS.delete(name), RESERVATIONS.delete(name), deletion, *changes],
            ):
                return {}
        if not found:
            raise StateUnavailableError(what, why="the project keeps changing", remedy="try again")
        return found

    async def _after_removal(self, name: str) -> Sequence[str]:
        """Clear what a project has left behind, and return notes for the operator."""
        notes = self._notes_on_away_vms(name)
        with contextlib.suppress(StateError):  # Creating a namesake does it too.
            await _clear_remains(await self._cluster.start(), name)
        return notes

    def _notes_on_away_vms(self, project: str) -> Sequence[str]:
        return sorted(
            f"VM {vm.name} went to site {vm.site} and is no longer listed here; "
            "it can return only if you grant that site its project and networks"
            for vm in self._away_vms(project)
        )

    def _away_vms(self, project: str) -> Sequence[AwayVm]:
        vms = away_vms(self._cluster).values()
        return [vm for vm in vms if vm.former and project_of(vm.name) == project]

    async def older_nodes(self) -> Sequence[str]:
        """Return the names of the nodes whose release, as they last reported it, has no projects."""
        return [one.node.name for one in await self._neighbours.query_changes() if _is_older(one)]

    async def _require_release(self, what: str) -> None:
        if older := await self.older_nodes():
            raise VmConflictError(
                what,
                why=f"the release on {listed(older)} has no projects, and would enforce none",
                remedy="upgrade every node first",
            )
        if unknown := [one.node.name for one in self._neighbours.cached() if one.host is None]:
            raise VmConflictError(
                what,
                why=f"{listed(unknown)} did not answer, and may run a release without projects",
                remedy="try again when all nodes are up, or remove a lost one: novacron node remove NODE",
            )

    async def _as_voter(self, what: str) -> Collections:
        collections = await self._cluster.start()
        # A state that has only just started has no voter until its first request.
        await collections.read(PROJECTS, DEFAULT_PROJECT)
        if collections.is_voter():
            return collections
        service = await self._cluster.wait_started()
        voters = service.voter_list.current
        names = map(service.display_name, voters.nodes if voters else ())
        raise VoterRequiredError(
            f"{what} on this node",
            why="only a voter can change the cluster's projects, and it does not accept this node's own tokens",
            remedy=f"use a login or a cluster token, or run the command on a voter: {', '.join(sorted(names))}",
        )

    async def _resolve(
        self, request: ProjectSettings, old: Project | None, what: str
    ) -> ProjectSettings:
        """Return *request* with its lists as they are stored. New ones must exist."""
        changes: dict[str, tuple[str, ...]] = {}
        if request.pools:
            known = {*(pool.name for pool in self._pools.all()), *self._neighbours.pool_names()}
            known.update((old and old.pools) or ())
            spelled = {one.lower(): one for one in known} | {one: one for one in known}
            names = [spelled.get(one) or spelled.get(one.lower(), one) for one in request.pools]
            changes["pools"] = _existing(names, known, "pool", what)
        if request.networks:
            names = [full_name(DEFAULT_PROJECT, one.lower()) for one in request.networks]
            if USER_NETWORK in names:
                raise VmInvalidError(
                    what,
                    why="the user network is a way to the host, not a guest network",
                    remedy="use --allow user-network",
                )
            collections = await self._cluster.load()
            stored = await collections.read_all(NETWORKS) if collections else {}
            known = {*with_assumed(NETWORKS, stored)}
            known.update(old.networks if old else ())
            changes["networks"] = _existing(names, known, "network", what)
        if request.images:
            names = [full_name(DEFAULT_PROJECT, one.lower()) for one in request.images]
            hosts = (one.host for one in await self._neighbours.query_changes() if one.host)
            known = {image.name.lower() for host in hosts for image in host.images}
            known.update(image.name.lower() for image in self._inventory.images.values())
            changes["images"] = _existing(
                names, {*known, *(old.images if old else ())}, "image", what
            )
        return request.model_copy(update=changes)

    def _describe(self, name: str, project: Project, used: Use) -> responses.Project:
        quota, reservations = project.quota, self._cluster.view(RESERVATIONS).get(name)
        return {
            "name": name,
            "id": project_id(name, project),
            "description": project.description,
            "created_at": project.created_at or None,
            "quota": {
                "vms": quota.vms,
                "cpus": quota.cpus,
                "memory_bytes": quota.memory_bytes,
                "disk_bytes": quota.disk_bytes,
            },
            "used": {
                "vms": used.vms,
                "cpus": used.cpus,
                "memory_bytes": used.memory_bytes,
                "disk_bytes": used.disk_bytes,
            },
            "reservations": [
                {"name": one.name, "node": one.node_name}
                for key, one in (reservations.held.items() if reservations else ())
                if not key.startswith(TRASH_KEY)
            ],
            "pools": [*(project.pools or ())],
            "networks": [*project.networks],
            "images": [*project.images],
            "allows": [*project.allows],
            "max_cpu_shares": project.max_cpu_shares,
        }


async def _check_name_free(collections: Collections, name: str, new_name: str) -> None:
    taken, _ = await collections.read(PROJECTS, new_name)
    if or_default(new_name, taken) is not None:
        raise VmConflictError(
            f"cannot rename project {name} to {new_name}",
            why=f"project {new_name} already exists",
            remedy="choose another name",
        )


async def _clear_remains(collections: Collections, owner: str) -> None:
    """Unless the project *owner* exists, end its shares, and disown its VMs at other sites."""
    projects = await collections.read_all(PROJECTS)
    if owner in all_projects(projects):
        return
    for name, project in projects.items():
        if without_shares(project, {owner}) != project:
            await collections.update(
                PROJECTS, name, lambda old: old and without_shares(old, {owner})
            )
    for id, record in (await collections.read_all(PRIMARIES)).items():
        if disowned(record, owner) != record:
            await collections.update(PRIMARIES, id, lambda old: disowned(old, owner))


def _not_empty_error(what: str, found: Mapping[str, set[str]], remedy: str) -> VmConflictError:
    left = "; ".join(f"{kind} {listed(names)}" for kind, names in found.items())
    return VmConflictError(what, why=f"the project is not empty: {left}", remedy=remedy)


def _is_older(node: Neighbour) -> bool:
    if node.host is None:
        return node.state == "older"
    return node.host.spec_version < PROJECTS_SPEC_VERSION


def _edited(project: Project, settings: ProjectSettings) -> Project:
    limits = settings.model_dump(include=set(Use._fields), exclude_none=True)
    limits = {field: None if value == NO_LIMIT else value for field, value in limits.items()}
    changes: dict[str, object] = {"quota": project.quota.model_copy(update=limits)}
    if settings.description is not None:
        changes["description"] = settings.description
    if settings.pools is not None:
        changes["pools"] = settings.pools or None
    if settings.networks is not None:
        changes["networks"] = settings.networks
    if settings.images is not None:
        changes["images"] = settings.images
    if settings.allows is not None:
        changes["allows"] = tuple(sorted(set(settings.allows)))
    if settings.max_cpu_shares is not None:
        changes["max_cpu_shares"] = settings.max_cpu_shares
    return project.model_copy(update=changes)


def _existing(
    names: Sequence[str], known: Collection[str], kind: Missing, what: str
) -> tuple[str, ...]:
    if missing := [one for one in names if one not in known]:
        raise VmNotFoundError(
            what,
            why=f"{kind} {listed(missing)} not found",
            remedy=f"use a name that `novacron {kind} list` shows",
            missing=kind,
        )
    return tuple(dict.fromkeys(names))


def listed(names: Collection[str]) -> str:
    more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
    return ", ".join(sorted(names)[:MAX_NAMED]) + more


def _check_absent(name: str, record: Project | None) -> None:
    if or_default(name, record) is not None:
        conditions.check_absent("project", exists=True)
        raise VmConflictError(
            f"project {name} already exists",
            remedy=f"choose another name, or change it: novacron project edit {name}",
        )
