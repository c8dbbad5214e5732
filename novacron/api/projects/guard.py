"""The one place that confines a call to its caller's projects, by its operation's declaration.

It runs on the node that receives the call, and again on the node that the call is forwarded to.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

import trio

from novacron.api.errors import ForbiddenError
from novacron.api.operations.operation import Group, wait_for_orchestration
from novacron.api.operations.project_records import ProjectRecords
from novacron.api.projects.fields import Request, given_fields, kinds_of, rewritten
from novacron.api.projects.references import References, know_projects, not_a_member_error
from novacron.api.projects.views import VIEWS, without_other_projects
from novacron.orchestration.vms.component import Vms
from novacron.parsing.project_names import DEFAULT_PROJECT, name_beside
from novacron.security.access.policy import RULES
from novacron.security.access.scope import ProjectScope
from novacron.tasks.references import find, pinned, unknown_error
from novacron.tasks.visibility import allows_task

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Access, Response, Services
    from novacron.vm.spec import Vm


class CallGuard(Group):
    """Confines one call: :meth:`admit`, where it is handled :meth:`resolve_here`, then :meth:`filter`."""

    def __init__(self, services: Services, caller: Caller, action: str, access: Access) -> None:
        super().__init__(services)
        self._caller = caller
        self._action = action
        self._access = access
        self._records = ProjectRecords(services)

    async def admit(self, request: Request) -> Request:
        """Set the caller's scope, and return *request* with full names. Raises its refusal."""
        caller, fields = self._caller, self._access.fields
        orchestration = self._services.orchestration
        # A node that is still starting must answer for its status and health.
        is_about_node = not fields and self._access.shows in ("all", "status")
        if not is_about_node or orchestration is None or orchestration.is_open:
            await wait_for_orchestration(self._services)
            await self._records.load()
        caller.scope = self._with_records(ProjectScope.of(caller.principal))
        is_of_default = caller.scope.is_member and caller.scope.may_use(DEFAULT_PROJECT)
        if is_of_default and RULES[self._action].changes:
            await self._records.require_default()
        # A client whose chosen project is gone must still be able to see the others.
        if (project := caller.principal.project) and self._action != "project.read":
            if not caller.scope.may_use(project):
                raise not_a_member_error(self._action, project, caller.scope.usable or ())
            if not caller.scope.is_member:
                await self._records.require(project)
        if caller.scope.is_member and (unknown := {*given_fields(request)} - {*kinds_of(fields)}):
            raise ForbiddenError(
                f"the option {min(unknown)} is closed to the members of projects", remedy="omit it"
            )
        references = References(
            self._services,
            caller,
            self._action,
            self._records,
            has_projects=self._may_have_projects(),
        )
        request = await rewritten(request, fields, references.rewrite)
        if references.is_specific:
            # What a call names is shown, even if it is not in the call's project.
            caller.scope = self._with_records(caller.scope._replace(listed=caller.scope.usable))
        return request

    def _may_have_projects(self) -> bool:
        """Decides only how references are written. The scope holds either way."""
        if self._caller.scope.is_member or self._records.known:
            return True
        orchestration = self._services.orchestration
        if self._records.cluster.is_complete or orchestration is None:
            return False
        releases = orchestration.hooks.peer_releases.loaded
        return releases is None or know_projects(releases())

    def _with_records(self, scope: ProjectScope) -> ProjectScope:
        known = self._records.known
        records = [known.get(name) for name in scope.listed or ()]
        limits = [one.pools for one in records if one is not None and one.pools is not None]
        sees_default = scope.usable is not None and DEFAULT_PROJECT in scope.usable
        return scope._replace(
            networks=frozenset(name.lower() for one in records if one for name in one.networks),
            images=frozenset(name.lower() for one in records if one for name in one.images),
            pools=frozenset().union(*limits) if records and len(limits) == len(records) else None,
            others=frozenset(name for name in known if not scope.may_use(name))
            if sees_default
            else frozenset(),
            history_starts=self._records.history_starts(scope.usable or ()),
        )

    async def resolve_here(self, request: Request) -> Request:
        """Return *request* with the whole id of its task or trash entry, which only this node knows."""
        if self._caller.scope.usable is None:
            return request
        return await rewritten(request, self._access.fields, self._resolve_id)

    async def _resolve_id(self, kind: str, record: BaseModel, field: str, value: object) -> object:
        scope, reference = self._caller.scope, str(value)
        if kind == "task":
            tasks = self._host.tasks.matching(reference)
            ids = {
                one.id: one.id
                for one in tasks
                if allows_task(scope, one.kind, one.subject, one.created_at)
            }
            return find(reference, ids, lambda _: "", "task", "novacron task list")
        if kind == "entry":
            entries = (await self._use(Vms)).trash_store.entries()
            own = {one.id: one for one in entries if scope.allows_trash(one.vm_name, one.reason)}
            entry = find(reference, own, lambda _: "", "trash entry", "novacron trash list")
            return pinned(name_beside(entry.vm_name or "", entry.id))
        return value

    def filter(self, response: Response) -> Response:
        """Return *response* without what belongs to projects that the call does not show."""
        scope = self._caller.scope
        if scope.listed is not None and (view := VIEWS[self._access.shows]):
            response = view(response, scope)
        # A token of tenants still reads the node's health and alerts. Transfers are its own.
        if not self._access.is_open and not RULES[self._action].resources:
            response = without_other_projects(response, scope)
        return response

    @contextlib.contextmanager
    def while_vm_stays(self, request: BaseModel) -> Iterator[None]:
        """End a stream to a VM, such as its console, when the VM moves to another project."""
        scope, id = self._caller.scope, getattr(request, "vm", None)
        if scope.usable is None or not id:
            yield
            return
        inventory = self._host.inventory
        name = inventory.get(id).name

        def cancel_if_moved(before: Vm | None, after: Vm | None) -> None:
            if after is not None and after.id == id and not scope.allows(after.name):
                moved.cancel()

        with trio.CancelScope() as moved:
            inventory.observers.append(cancel_if_moved)
            try:
                yield
            finally:
                inventory.observers.remove(cancel_if_moved)
        if moved.cancelled_caught:
            raise unknown_error("VM", name, "novacron vm list")
