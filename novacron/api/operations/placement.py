"""Operations on where machines run."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, Operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration import requests


class Placement(Group):
    async def plan_creation(self, caller: Caller, request: requests.CreateVm) -> JsonObject:
        """Where a new machine would be made, and why there. Makes none."""
        return await self._orchestration.scheduler.plan_new(request, here=caller.here)

    async def plan(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """Where a machine would run best, and why there. Moves nothing."""
        return await self._orchestration.scheduler.plan(request)

    async def rebalance(self, caller: Caller, request: requests.Rebalance) -> JsonObject:
        """Move machines that run, one after the other, until no node is fuller than it may be."""
        rebalancer = self._orchestration.rebalancer
        return self._started(await rebalancer.start(request, str(caller), caller.principal))

    async def plan_rebalance(self, caller: Caller, request: requests.Rebalance) -> JsonObject:
        """The moves that would be made, with what each costs and gains. Moves nothing."""
        return await self._orchestration.rebalancer.plan(request, caller.principal)

    def table(self) -> tuple[Operation, ...]:
        row = partial(Operation, orchestrated=True)
        balance = "cluster.rebalance"
        return (
            row(
                "vm.create.plan",
                "vm.create",
                "POST",
                "/vms/plan",
                self.plan_creation,
                "CreateVm",
                "Placement",
            ),
            row("vm.place", "vm.read", "GET", "/vms/{vm}/place", self.plan, "OfVm", "Placement"),
            row(balance, balance, "POST", "/cluster/rebalance", self.rebalance, "Rebalance"),
            row(
                "cluster.rebalance.plan",
                balance,
                "POST",
                "/cluster/rebalance/plan",
                self.plan_rebalance,
                "Rebalance",
                "RebalancePlan",
            ),
        )
