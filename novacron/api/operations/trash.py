"""Operations on the trash."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration import requests


class Trash(Group):
    orchestrated = True

    @operation("trash.list", "GET /trash", action="vm.read", answer="TrashList")
    async def all(self, caller: Caller, request: Nothing) -> JsonObject:
        """What restores, rollbacks, fail-overs and removals of disks have displaced on this node."""
        return await self._orchestration.trash.list()

    @operation("cluster.trash.list", "GET /cluster/trash", action="vm.read", answer="ClusterTrash")
    async def of_cluster(self, caller: Caller, request: Nothing) -> JsonObject:
        """The trash of this node and of all others that answer."""
        orchestration = self._orchestration
        entries = list((await orchestration.trash.list())["entries"])
        others, missing = await orchestration.forwarder.gather(
            "trash.list", request, caller.principal
        )
        entries += [entry for _, answer in others for entry in answer["entries"]]
        return {
            "entries": sorted(entries, key=lambda entry: entry["created_at"]),
            "missing_nodes": [one.view() for one in missing],
        }

    @operation("trash.restore", "POST /trash/{entry}/restore")
    async def restore(self, caller: Caller, request: requests.RestoreTrashEntry) -> JsonObject:
        """Bring an entry back. The state that it replaces goes to the trash in turn, and is in the task's
        result as `trash`. An entry whose VM is gone becomes a new, stopped VM."""
        return self._started(await self._orchestration.trash.restore(request, str(caller)))

    @operation("trash.purge", "DELETE /trash/{entry}")
    async def purge(self, caller: Caller, request: requests.OfTrashEntry) -> JsonObject:
        """Delete an entry for good, and free its space."""
        return self._started(await self._orchestration.trash.purge(request, str(caller)))
