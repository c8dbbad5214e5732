"""Operations on projects."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, members, operation
from novacron.orchestration.projects.component import Projects

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations import login_requests
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.frame.records.projects import Project
    from novacron.orchestration.projects import requests


class ProjectOperations(Group):
    """Changes are not ``orchestrated``: a voter must check the administrator's proof itself."""

    @operation("project.list", "GET /projects", action="project.read", orchestrated=True)
    @members(shows="projects")
    async def list_projects(self, caller: Caller, request: Nothing) -> responses.ProjectList:
        """List the projects with their use and quota. A member gets only their own."""
        return await (await self._use(Projects)).projects.list()

    @operation("project.read", "GET /projects/{project}", orchestrated=True)
    @members("project:own-project")
    async def view(self, caller: Caller, request: requests.OfProject) -> responses.Project:
        """Get one project: its use, its quota and what it allows."""
        return await (await self._use(Projects)).projects.view(await self._name(request.project))

    @operation("project.members", "GET /projects/{project}/members", action="project.read")
    @members("project:own-project")
    async def list_members(
        self, caller: Caller, request: requests.OfProject
    ) -> responses.ProjectMembers:
        """List the users and groups that have a role in a project."""
        from novacron.api.logins.members import list_members
        from novacron.api.operations.project_records import ProjectRecords

        await ProjectRecords(self._services).require(name := await self._name(request.project))
        return await list_members(self._services.use_logins().accounts, name)

    @operation("project.create", "POST /projects", creates=True, at_voter="if needed")
    @closed()
    async def create(self, caller: Caller, request: requests.CreateProject) -> responses.Project:
        """Create a project. Refused while a node runs a release without projects."""
        caller.target = request.name
        return await (await self._use(Projects)).projects.create(request)

    @operation("project.edit", "PATCH /projects/{project}", at_voter="if needed")
    @closed()
    async def edit(self, caller: Caller, request: requests.EditProject) -> responses.Project:
        """Update the given settings of a project. What its VMs already have stays."""
        request = request.model_copy(update={"project": await self._name(request.project)})
        return await (await self._use(Projects)).projects.edit(request)

    @operation("project.rename", "POST /projects/{project}/rename", at_voter="if needed")
    @closed()
    async def rename(
        self, caller: Caller, request: login_requests.RenameProject
    ) -> responses.ProjectRenamed:
        """Rename a project that could be deleted. Its id, its settings and the roles of users and
        groups stay. Its tokens end, and earlier backups keep the former name."""
        from novacron.api.logins.members import ProjectKey, copy_grants

        name = await self._name(request.project)

        async def copy_roles(old: Project, new: Project) -> None:
            await copy_grants(
                self._services.use_logins().accounts,
                ProjectKey(name, old.created_at),
                ProjectKey(request.name, new.created_at),
            )

        caller.facts.update(name=name, new_name=request.name)
        projects = (await self._use(Projects)).projects
        return await projects.rename(name, request.name, copy_roles)

    @operation("project.delete", "DELETE /projects/{project}", at_voter="if needed")
    @closed()
    async def delete(self, caller: Caller, request: requests.OfProject) -> responses.Deleted:
        """Delete a project. Refused while it has VMs, networks, images, trash, replicas or schedules."""
        return await (await self._use(Projects)).projects.delete(await self._name(request.project))

    async def _name(self, reference: str) -> str:
        from novacron.api.operations.project_records import ProjectRecords

        return await ProjectRecords(self._services).name_of(reference)
