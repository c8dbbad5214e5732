"""Operations on sources, and on the imports of their VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from novacron.api.operations.operation import Group, closed, operation
from novacron.orchestration.imports.sources.component import Sources

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.frame.requests import OfVm
    from novacron.orchestration.imports.sources import requests

_SOURCE: Final = "/sources/{source}"
_SLOW: Final = "extra_seconds"
_IMPORT_FIELDS: Final = (
    "name:new project:project pool:pool staging_pool:pool network_map.network:network"
)


class SourceAdministration(Group):
    """Never forwarded: a node acts for another only with an operator's rights."""

    @operation("source.list", "GET /sources", action="source.read")
    @closed()
    async def list_sources(self, caller: Caller, request: Nothing) -> responses.SourceList:
        """List the hypervisors that VMs can be imported from, without their credentials."""
        return await (await self._use(Sources)).registry.list()

    @operation("source.read", f"GET {_SOURCE}", lasts=_SLOW)
    @closed()
    async def view(self, caller: Caller, request: requests.ReadSource) -> responses.Source:
        """Get one source, with the imports that still need it."""
        return await (await self._use(Sources)).registry.view(request)

    @operation("source.scan", "POST /source-host-keys", lasts=_SLOW)
    @closed()
    async def scan(
        self, caller: Caller, request: requests.ScanSourceHost
    ) -> responses.SourceHostKey:
        """Show the SSH key that a host presents, to compare with its own before adding a source."""
        return await (await self._use(Sources)).registry.scan(request)

    @operation("source.add", "POST /sources", creates=True, lasts=_SLOW)
    @closed()
    async def add(self, caller: Caller, request: requests.AddSource) -> responses.Source:
        """Add a libvirt, Proxmox or ESXi host as a source. Given credentials must work. Without any,
        the cluster generates a key, and the source must then authorize its `public_key`."""
        return await (await self._use(Sources)).registry.add(request)

    @operation("source.edit", f"PATCH {_SOURCE}", lasts=_SLOW)
    @closed()
    async def edit(self, caller: Caller, request: requests.EditSource) -> responses.Source:
        """Change the address, host key or credentials of a source, also for imports under way."""
        return await (await self._use(Sources)).registry.edit(request)

    @operation("source.remove", f"DELETE {_SOURCE}")
    @closed()
    async def remove(self, caller: Caller, request: requests.RemoveSource) -> responses.Deleted:
        """Forget a source and its credentials. Refused while an import or a trial needs it."""
        return await (await self._use(Sources)).registry.remove(request)

    @operation("source.vm.list", f"GET {_SOURCE}/vms", action="source.read", lasts=_SLOW)
    @closed()
    async def list_vms(self, caller: Caller, request: requests.OfSource) -> responses.SourceVmList:
        """List the VMs of a source, with what each would lose or needs."""
        return await (await self._use(Sources)).plans.list_vms(request.source)

    @operation(
        "source.import.plan",
        f"POST {_SOURCE}/imports/plan",
        action="source.import",
        dry_run="always",
        lasts=_SLOW,
    )
    @closed(_IMPORT_FIELDS)
    async def plan(
        self, caller: Caller, request: requests.ImportFromSource
    ) -> responses.SourceImportPlan:
        """Show what an import from a source would create, lose and need. It changes nothing."""
        return await (await self._use(Sources)).plans.describe(request)

    @operation("source.import", f"POST {_SOURCE}/imports", lasts=_SLOW)
    @closed(_IMPORT_FIELDS)
    async def import_vms(
        self, caller: Caller, request: requests.ImportFromSource
    ) -> responses.TaskStarted:
        """Import VMs from a source in their start order, each to the node that suits it best. Those
        that fail the plan are left, and named in the result's `failed`; it is refused if none
        passes. The task ends when the VMs run here if `live` or `trial`, and otherwise when their
        disks are copied."""
        waves = (await self._use(Sources)).waves
        return self._task_response(await waves.begin(request, str(caller)))


class SourceImportOperations(Group):
    """They act on a VM here, so an operator may call them, and they run on the VM's node."""

    orchestrated = True

    @operation("vm.import.read", "GET /vms/{vm}/import", action="vm.read")
    @closed("vm:vm")
    async def view(self, caller: Caller, request: OfVm) -> responses.ImportCancellation:
        """Show what cancelling a VM's unfinished import from a source would lose."""
        return (await self._use(Sources)).cancellations.preview(request.vm)

    @operation("vm.import.limit", "POST /vms/{vm}/import/limit", action="vm.disk.limit")
    @closed("vm:vm")
    async def limit(
        self, caller: Caller, request: requests.LimitImport
    ) -> responses.LiveImportView:
        """Change the rate limit of the copy from a source. The guest's own reads have none."""
        copies, inventory = (await self._use(Sources)).copies, self._host.inventory
        id = inventory.get(request.vm).id
        await copies.set_limit(id, request.limit_bytes_per_second)
        view = copies.view(inventory.get(id))
        assert view is not None
        return view

    @operation("vm.import.cancel", "DELETE /vms/{vm}/import", action="vm.delete")
    @closed("vm:vm")
    async def cancel(self, caller: Caller, request: requests.CancelImport) -> responses.TaskStarted:
        """Cancel an unfinished import from a source, or end a trial: delete the VM here, and put
        the original back as it was, but stopped. Unless it is a trial, a guest that has written
        requires `discard_writes`."""
        cancellations = (await self._use(Sources)).cancellations
        return self._task_response(await cancellations.cancel(request, str(caller)))
