"""Operations that list what the running VMs use now."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, members, operation
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.metrics.component import VmMetrics

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing


class Usage(Group):
    """Not part of the lists of VMs: nodes gossip each change of those, and usage always changes."""

    orchestrated = True

    @operation("usage.list", "GET /usage", action="vm.read")
    @members(shows="vms")
    async def list_usage(self, caller: Caller, request: Nothing) -> responses.UsageList:
        """List the latest CPU, memory, disk and network usage of this node's running VMs."""
        return {"vms": (await self._use(VmMetrics)).usage.latest()}

    @operation("cluster.usage.list", "GET /cluster/usage", action="vm.read")
    @members(shows="vms")
    async def list_in_cluster(self, caller: Caller, request: Nothing) -> responses.ClusterUsage:
        """List the latest usage of the running VMs of all reachable nodes."""
        vms = (await self._use(VmMetrics)).usage.latest()
        if self._orchestration.context.is_standalone:
            return {"vms": vms, "missing_nodes": []}
        others, missing = await (await self._use(Nodes)).forwarder.gather(
            "usage.list", request, caller.principal
        )
        vms += [vm for _, response in others for vm in response["vms"]]
        return {"vms": vms, "missing_nodes": [one.to_json() for one in missing]}
