"""What the operations on VMs would change."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.errors import VmError
from novacron.orchestration.availability.failover.component import VmFailover
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.host.hooks import Replaced
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.relations import without_dependency
from novacron.orchestration.imports.sources.component import Sources
from novacron.orchestration.migration.component import Migration
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.promises.component import Promises
from novacron.orchestration.scheduler.component import Scheduling
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.availability.failover.requests import RecoverVm
    from novacron.orchestration.frame import requests
    from novacron.orchestration.imports.sources.requests import CancelImport
    from novacron.orchestration.migration.requests import MigrateVm


class Changes(Group):
    async def vm_create(self, caller: Caller, request: requests.CreateVm) -> Change:
        creation = (await self._use(Scheduling)).vm_creation
        return Change(
            new_names=[request.name],
            refine=partial(creation.preview, request, caller.principal, here=caller.here),
        )

    async def vm_replace(self, caller: Caller, request: requests.ReplaceVm) -> Change:
        """No operation makes this change: the client deletes the VM, and creates the other."""
        old, creation = (
            self._host.inventory.get(request.vm),
            (await self._use(Scheduling)).vm_creation,
        )
        deletion = await self.vm_delete(
            caller, DeleteVm(vm=old.id, force=True, trash=request.trash)
        )

        async def with_new_vm() -> Change:
            new, unknown = await creation.preview_replacement(
                request.new_vm(), caller.principal, Replaced(old, request.trash), request.on
            )
            naming = (await self._use(Promises)).vms.naming(old)
            local = filter(None, map(self._host.inventory.vms.get, naming))
            return deletion._replace(
                vms={**deletion.vms, new.spec.id: new},
                # They would seem to start after the new VM, which has the old one's name.
                edited=[without_dependency(vm, old.id) for vm in local if vm.id != old.id],
                successors={old.id: new.spec.id},
                unknown=unknown,
            )

        return deletion._replace(refine=with_new_vm)

    async def vm_edit(self, caller: Caller, request: requests.EditVm) -> Change:
        return await (await self._use(Scheduling)).scheduler.plan_edit(request)

    async def vm_delete(self, caller: Caller, request: DeleteVm) -> Change:
        return (await self._use(Vms)).vms.plan_delete(request)

    async def vm_start(self, caller: Caller, request: requests.OfVm) -> Change:
        return (await self._use(Vms)).commands.plan_start(request)

    async def vm_stop(self, caller: Caller, request: requests.StopVm) -> Change:
        return (await self._use(Vms)).commands.plan_stop(request)

    async def vm_restart(self, caller: Caller, request: requests.RestartVm) -> Change:
        return (await self._use(Vms)).commands.plan_restart(request)

    async def vm_pause(self, caller: Caller, request: requests.OfVm) -> Change:
        return (await self._use(Vms)).commands.plan_pause(request)

    async def vm_resume(self, caller: Caller, request: requests.OfVm) -> Change:
        return (await self._use(Vms)).commands.plan_resume(request)

    async def vm_migrate(self, caller: Caller, request: MigrateVm) -> Change:
        node = None
        with suppress(VmError):  # It may be an address.
            node = (await self._use(Nodes)).neighbours.find(request.to)
        return (await self._use(Migration)).source.describe(request, node)

    async def vm_recover(self, caller: Caller, request: RecoverVm) -> Change:
        failover = await self._use(VmFailover)
        return failover.recovery.describe(await failover.stranded.resolve_id(request.name), request)

    async def vm_import_cancel(self, caller: Caller, request: CancelImport) -> Change:
        return (await self._use(Sources)).cancellations.plan_cancel(request)
