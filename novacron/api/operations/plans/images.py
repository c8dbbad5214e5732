"""What the operations on images would change."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group
from novacron.orchestration.host.promises import Change
from novacron.orchestration.storage.images.component import VmImages

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.storage.images.requests import OfClusterImage


class Changes(Group):
    async def cluster_image_delete(self, caller: Caller, request: OfClusterImage) -> Change:
        deletion = (await self._use(VmImages)).cluster.deletion
        return Change(check=partial(deletion.check_everywhere, request.image, caller.principal))
