"""What the operations on VMs would change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.frame.requests import DeleteVm
    from novacron.orchestration.host.promises import Change


class Changes(Group):
    async def vm_delete(self, caller: Caller, request: DeleteVm) -> Change:
        return (await self._use(Vms)).vms.plan_delete(request)
