"""Operations on the replicas that a node stores of other nodes' VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration import requests


class Replicas(Group):
    orchestrated = True

    @operation("replica.list", "GET /replicas", action="vm.read", answer="ReplicaList")
    async def list_replicas(self, caller: Caller, request: Nothing) -> JsonObject:
        """List the replicas that this node stores of other nodes' VMs."""
        return await self._orchestration.replicas.list()

    @operation("replica.clone", "POST /replicas/{replica}/clone")
    async def clone(self, caller: Caller, request: requests.CloneReplica) -> JsonObject:
        """Create a new, stopped VM from a replica. The replica is unchanged."""
        return self._task_response(await self._orchestration.replicas.clone(request, str(caller)))

    @operation("replica.delete", "DELETE /replicas/{replica}", answer="Deleted")
    async def delete(self, caller: Caller, request: requests.OfReplica) -> JsonObject:
        """Delete a replica. If its VM is still replicated, the next round recreates it."""
        return await self._orchestration.replicas.delete(request.replica)
