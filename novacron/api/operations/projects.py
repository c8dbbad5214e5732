"""Operations on projects."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, members, operation
from novacron.orchestration.projects.component import Projects

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.projects import requests


class ProjectOperations(Group):
    """Changes are not ``orchestrated``: they need an administrator, and so cannot be forwarded."""

    @operation("project.list", "GET /projects", action="project.read", orchestrated=True)
    @members(shows="projects")
    async def list_projects(self, caller: Caller, request: Nothing) -> responses.ProjectList:
        """List the projects with their use and quota. A member gets only their own."""
        return await (await self._use(Projects)).projects.list()

    @operation("project.read", "GET /projects/{project}", orchestrated=True)
    @members("project:own-project")
    async def view(self, caller: Caller, request: requests.OfProject) -> responses.Project:
        """Get one project: its use, its quota and what it allows."""
        return await (await self._use(Projects)).projects.view(request.project)

    @operation("project.create", "POST /projects", creates=True)
    @closed()
    async def create(self, caller: Caller, request: requests.CreateProject) -> responses.Project:
        """Create a project. Refused while a node runs a release without projects."""
        caller.target = request.name
        return await (await self._use(Projects)).projects.create(request)

    @operation("project.edit", "PATCH /projects/{project}")
    @closed()
    async def edit(self, caller: Caller, request: requests.EditProject) -> responses.Project:
        """Update the given settings of a project. What its VMs already have stays."""
        return await (await self._use(Projects)).projects.edit(request)

    @operation("project.delete", "DELETE /projects/{project}")
    @closed()
    async def delete(self, caller: Caller, request: requests.OfProject) -> responses.Deleted:
        """Delete a project. Refused while it has VMs, networks, images, trash, replicas or schedules."""
        return await (await self._use(Projects)).projects.delete(request.project)
