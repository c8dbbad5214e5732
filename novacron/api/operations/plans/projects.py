"""What the operations on projects would change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.api.operations.project_records import ProjectRecords
from novacron.orchestration.projects.component import Projects

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.login_requests import RenameProject
    from novacron.orchestration.host.promises import Change
    from novacron.orchestration.projects.requests import CreateProject, EditProject, OfProject


class Changes(Group):
    async def project_create(self, caller: Caller, request: CreateProject) -> Change:
        return await (await self._use(Projects)).projects.plan_create(request)

    async def project_edit(self, caller: Caller, request: EditProject) -> Change:
        name = await ProjectRecords(self._services).name_of(request.project)
        request = request.model_copy(update={"project": name})
        return await (await self._use(Projects)).projects.plan_edit(request)

    async def project_rename(self, caller: Caller, request: RenameProject) -> Change:
        name = await ProjectRecords(self._services).name_of(request.project)
        return await (await self._use(Projects)).projects.plan_removal(name, request.name)

    async def project_delete(self, caller: Caller, request: OfProject) -> Change:
        name = await ProjectRecords(self._services).name_of(request.project)
        return await (await self._use(Projects)).projects.plan_removal(name)
