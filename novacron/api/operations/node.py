"""Operations on the node as a host of virtual machines."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, Operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration import requests


class Node(Group):
    async def capacity(self, caller: Caller, request: Nothing) -> JsonObject:
        """What this host has for machines, what they were promised, and its QEMU."""
        return await self._orchestration.capacity()

    async def usage(self, caller: Caller, request: requests.ReadUsage) -> JsonObject:
        """What this host has used of its processors, memory, disks and network."""
        return self._orchestration.usage.view(request.span)

    async def cordon(self, caller: Caller, request: requests.Cordon) -> JsonObject:
        """Take no new machines. Those that are here go on, and can be started."""
        return await self._orchestration.cordon(request.reason, request.until)

    async def uncordon(self, caller: Caller, request: Nothing) -> JsonObject:
        """Take new machines again."""
        return await self._orchestration.uncordon()

    async def drain(self, caller: Caller, request: requests.DrainNode) -> JsonObject:
        """Take no new machines, and move those that are here to other nodes: running ones while they run."""
        return self._started(await self._orchestration.drains.drain(request, str(caller)))

    async def plan_drain(self, caller: Caller, request: requests.DrainNode) -> JsonObject:
        """Where each machine would go if this node were drained. Moves none."""
        return await self._orchestration.drains.plan(request)

    async def undrain(self, caller: Caller, request: Nothing) -> JsonObject:
        """Take new machines again, and have those back that left when this node was drained."""
        return self._started(await self._orchestration.drains.undrain(str(caller)))

    def table(self) -> tuple[Operation, ...]:
        row = partial(Operation, orchestrated=True)
        return (
            row(
                "node.capacity",
                "vm.read",
                "GET",
                "/node/capacity",
                self.capacity,
                answer="Capacity",
            ),
            row(
                "node.cordon",
                "node.cordon",
                "POST",
                "/node/cordon",
                self.cordon,
                "Cordon",
                "Capacity",
            ),
            row(
                "node.uncordon",
                "node.cordon",
                "POST",
                "/node/uncordon",
                self.uncordon,
                answer="Capacity",
            ),
            row("node.drain", "node.drain", "POST", "/node/drain", self.drain, "DrainNode"),
            row(
                "node.drain.plan",
                "node.drain",
                "POST",
                "/node/drain/plan",
                self.plan_drain,
                "DrainNode",
                "DrainPlan",
            ),
            row("node.undrain", "node.drain", "POST", "/node/undrain", self.undrain),
            row(
                "node.usage",
                "vm.read",
                "GET",
                "/node/usage",
                self.usage,
                "ReadUsage",
                "UsageHistory",
            ),
        )
