"""What the operations on backups, their targets and their schedules would change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.backups import is_administrator, means_members, with_owner
from novacron.api.operations.operation import Group
from novacron.orchestration.backups.component import Backups

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.backups import requests
    from novacron.orchestration.host.promises import Change


class Changes(Group):
    async def backup_schedule_set(
        self, caller: Caller, request: requests.SetBackupSchedule
    ) -> Change:
        return await (await self._use(Backups)).schedules.plan_set(with_owner(caller, request))

    async def backup_schedule_pause(
        self, caller: Caller, request: requests.OfBackupSchedule
    ) -> Change:
        schedules = (await self._use(Backups)).schedules
        by_members = means_members(caller, request)
        return await schedules.plan_paused(request.schedule, True, by_members=by_members)

    async def backup_schedule_resume(
        self, caller: Caller, request: requests.OfBackupSchedule
    ) -> Change:
        schedules = (await self._use(Backups)).schedules
        by_members = means_members(caller, request)
        return await schedules.plan_paused(request.schedule, False, by_members=by_members)

    async def backup_schedule_delete(
        self, caller: Caller, request: requests.OfBackupSchedule
    ) -> Change:
        schedules = (await self._use(Backups)).schedules
        by_members = means_members(caller, request)
        return await schedules.plan_delete(request.schedule, by_members=by_members)

    async def backup_target_remove(
        self, caller: Caller, request: requests.OfBackupTarget
    ) -> Change:
        return await (await self._use(Backups)).targets.plan_remove(request.target)

    async def backup_delete(self, caller: Caller, request: requests.OfBackup) -> Change:
        scope = None if is_administrator(caller) else caller.scope
        return await (await self._use(Backups)).targets.plan_delete(request, scope)

    async def backup_give(self, caller: Caller, request: requests.GiveBackups) -> Change:
        return await (await self._use(Backups)).targets.plan_give(request)
