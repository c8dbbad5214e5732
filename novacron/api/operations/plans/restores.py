"""What the restores of backups would change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.orchestration.backups.component import Backups

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.backups import requests
    from novacron.orchestration.host.promises import Change


class Changes(Group):
    async def backup_restore(self, caller: Caller, request: requests.RestoreBackup) -> Change:
        return (await self._use(Backups)).restores.plan(request, caller.scope.usable)

    async def backup_replace(self, caller: Caller, request: requests.ReplaceFromBackup) -> Change:
        return (await self._use(Backups)).disks.plan_replace(request, caller.scope.usable)
