"""What the operations on a VM's disks, snapshots and firmware, and on the trash, would change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.storage.images.component import VmImages

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.host.promises import Change
    from novacron.orchestration.storage import requests
    from novacron.orchestration.storage.images.requests import ChangeCdrom, RebuildVm


class Changes(Group):
    async def vm_disk_add(self, caller: Caller, request: requests.AddDisk) -> Change:
        return (await self._use(Storage)).disks.plan_add(request, by_member=caller.scope.is_member)

    async def vm_disk_resize(self, caller: Caller, request: requests.ResizeDisk) -> Change:
        return (await self._use(Storage)).disks.plan_resize(request)

    async def vm_disk_move(self, caller: Caller, request: requests.MoveDisk) -> Change:
        return (await self._use(Storage)).disk_moves.plan_move(request)

    async def vm_disk_limit(self, caller: Caller, request: requests.LimitDisk) -> Change:
        return (await self._use(Storage)).disks.plan_limit(
            request, by_member=caller.scope.is_member
        )

    async def vm_disk_remove(self, caller: Caller, request: requests.RemoveDisk) -> Change:
        return await (await self._use(Storage)).disks.plan_remove(request)

    async def vm_cdrom_change(self, caller: Caller, request: ChangeCdrom) -> Change:
        return (await self._use(VmImages)).cdroms.plan_change(request)

    async def vm_rebuild(self, caller: Caller, request: RebuildVm) -> Change:
        return (await self._use(VmImages)).rebuilds.plan(request)

    async def vm_firmware_change(self, caller: Caller, request: requests.ChangeFirmware) -> Change:
        return (await self._use(Storage)).firmware.plan_change(request)

    async def vm_snapshot(self, caller: Caller, request: requests.TakeSnapshot) -> Change:
        return (await self._use(Storage)).snapshots.plan_create(request)

    async def vm_snapshot_delete(self, caller: Caller, request: requests.DeleteSnapshot) -> Change:
        return (await self._use(Storage)).snapshots.plan_delete(request)

    async def vm_restore(self, caller: Caller, request: requests.RestoreSnapshot) -> Change:
        return (await self._use(Storage)).snapshots.plan_restore(request, discard=False)

    async def vm_revert(self, caller: Caller, request: requests.RestoreSnapshot) -> Change:
        return (await self._use(Storage)).snapshots.plan_restore(request, discard=True)

    async def trash_restore(self, caller: Caller, request: requests.RestoreTrashEntry) -> Change:
        return (await self._use(Storage)).trash.plan_restore(request)

    async def trash_purge(self, caller: Caller, request: requests.OfTrashEntry) -> Change:
        return (await self._use(Storage)).trash.plan_purge(request)
