"""Operations on where machines run."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration import requests


class Placement(Group):
    orchestrated = True

    @operation(
        "vm.create.plan", "POST /vms/plan", action="vm.create", answer="Placement", dry_run="always"
    )
    async def plan_creation(self, caller: Caller, request: requests.CreateVm) -> JsonObject:
        """Where a new machine would be made, and why there. Makes none."""
        return await self._orchestration.scheduler.plan_new(request, here=caller.here)

    @operation("vm.place", "GET /vms/{vm}/place", action="vm.read", answer="Placement")
    async def plan(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """Where a machine would run best, and why there. Moves nothing."""
        return await self._orchestration.scheduler.plan(request)

    @operation("cluster.rebalance", "POST /cluster/rebalance")
    async def rebalance(self, caller: Caller, request: requests.Rebalance) -> JsonObject:
        """Move machines that run, one after the other, until no node is fuller than it may be."""
        rebalancer = self._orchestration.rebalancer
        return self._started(await rebalancer.start(request, str(caller), caller.principal))

    @operation(
        "cluster.rebalance.plan",
        "POST /cluster/rebalance/plan",
        action="cluster.rebalance",
        answer="RebalancePlan",
        dry_run="always",
    )
    async def plan_rebalance(self, caller: Caller, request: requests.Rebalance) -> JsonObject:
        """The moves that would be made, with what each costs and gains. Moves nothing."""
        return await self._orchestration.rebalancer.plan(request, caller.principal)
