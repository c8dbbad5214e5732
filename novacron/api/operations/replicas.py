"""Operations on the replicas that a node stores of other nodes' VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, members, operation
from novacron.orchestration.availability.replication.component import VmReplication

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.availability.replication.requests import CloneReplica, OfReplica


class Replicas(Group):
    orchestrated = True

    @operation("replica.list", "GET /replicas", action="vm.read")
    @members(shows="replicas")
    async def list_replicas(self, caller: Caller, request: Nothing) -> responses.ReplicaList:
        """List the replicas that this node stores of other nodes' VMs."""
        return await (await self._use(VmReplication)).replicas.list()

    @operation("replica.read", "GET /replicas/{replica}", action="vm.read")
    @members("replica:vm")
    async def view(self, caller: Caller, request: OfReplica) -> responses.HeldReplica:
        """Get one replica that this node stores."""
        from novacron.api.operations.single_items import only

        replicas = (await self._use(VmReplication)).replicas
        vm = replicas.find(request.replica).machine
        found = (one for one in (await replicas.list())["replicas"] if one["id"] == vm.id)
        return only(found, "replica", vm.name, "novacron replica list")

    @operation("replica.clone", "POST /replicas/{replica}/clone")
    @members("replica:vm name:new-beside")
    async def clone(self, caller: Caller, request: CloneReplica) -> responses.TaskStarted:
        """Create a new, stopped VM from a replica. The replica is unchanged."""
        return self._task_response(
            await (await self._use(VmReplication)).replicas.clone(request, str(caller))
        )

    @operation("replica.delete", "DELETE /replicas/{replica}")
    @members("replica:vm")
    async def delete(self, caller: Caller, request: OfReplica) -> responses.Deleted:
        """Delete a replica. If its VM is still replicated, the next round recreates it."""
        return await (await self._use(VmReplication)).replicas.delete(request.replica)
