"""Operations on the node as a host of virtual machines."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration import requests


class Node(Group):
    orchestrated = True

    @operation("node.capacity", "GET /node/capacity", action="vm.read", answer="Capacity")
    async def capacity(self, caller: Caller, request: Nothing) -> JsonObject:
        """What this host has for machines, what they were promised, and its QEMU."""
        return await self._orchestration.capacity()

    @operation("node.cordon", "POST /node/cordon", answer="Capacity")
    async def cordon(self, caller: Caller, request: requests.Cordon) -> JsonObject:
        """Take no new machines. Those that are here go on, and can be started."""
        return await self._orchestration.cordon(request.reason, request.until)

    @operation("node.uncordon", "POST /node/uncordon", action="node.cordon", answer="Capacity")
    async def uncordon(self, caller: Caller, request: Nothing) -> JsonObject:
        """Take new machines again."""
        return await self._orchestration.uncordon()

    @operation("node.drain", "POST /node/drain")
    async def drain(self, caller: Caller, request: requests.DrainNode) -> JsonObject:
        """Take no new machines, and move those that are here to other nodes: running ones while they run."""
        return self._started(await self._orchestration.drains.drain(request, str(caller)))

    @operation(
        "node.drain.plan",
        "POST /node/drain/plan",
        action="node.drain",
        answer="DrainPlan",
        dry_run="always",
    )
    async def plan_drain(self, caller: Caller, request: requests.DrainNode) -> JsonObject:
        """Where each machine would go if this node were drained. Moves none."""
        return await self._orchestration.drains.plan(request)

    @operation("node.undrain", "POST /node/undrain", action="node.drain")
    async def undrain(self, caller: Caller, request: Nothing) -> JsonObject:
        """Take new machines again, and have those back that left when this node was drained."""
        return self._started(await self._orchestration.drains.undrain(str(caller)))

    @operation("node.usage", "GET /node/usage", action="vm.read", answer="UsageHistory")
    async def usage(self, caller: Caller, request: requests.ReadUsage) -> JsonObject:
        """What this host has used of its processors, memory, disks and network."""
        return self._orchestration.usage.view(request.span)

    @operation("node.doctor", "POST /node/doctor", answer="DoctorReport", lasts="timeout_seconds")
    async def doctor(self, caller: Caller, request: requests.RunDoctor) -> JsonObject:
        """Check this host from inside the running services, with a remedy for each finding. Starts and removes a
        small test VM. Checks that fail are findings, not errors."""
        return await self._orchestration.doctor.run(request.timeout_seconds)
