"""Operations on VM placement and rebalancing."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, members, operation
from novacron.api.operations.vms import NEW_VM_FIELDS
from novacron.orchestration.availability.drains.component import Drains
from novacron.orchestration.scheduler.component import Scheduling

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.base_requests import Nothing
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.availability.drains.requests import Rebalance
    from novacron.orchestration.frame.requests import CreateVm, OfVm
    from novacron.orchestration.scheduler.balancing.requests import SetBalancing
    from novacron.orchestration.scheduler.requests import SetCpuCap


class Placement(Group):
    orchestrated = True

    @operation("vm.create.plan", "POST /vms/plan", action="vm.create", dry_run="always")
    @members(NEW_VM_FIELDS)
    async def plan_creation(self, caller: Caller, request: CreateVm) -> responses.Placement:
        """Show on which node a new VM would be created, and why. Creates nothing."""
        return await (await self._use(Scheduling)).vm_creation.placement(request, here=caller.here)

    @operation("vm.place", "GET /vms/{vm}/place", action="vm.read")
    @members("vm:vm")
    async def plan(self, caller: Caller, request: OfVm) -> responses.Placement:
        """Show the best node for an existing VM, and why. Migrates nothing."""
        return await (await self._use(Scheduling)).scheduler.plan(request)

    @operation("cluster.rebalance", "POST /cluster/rebalance")
    @closed()
    async def rebalance(self, caller: Caller, request: Rebalance) -> responses.TaskStarted:
        """Migrate running VMs, one at a time, until no host is overloaded or too full."""
        rebalancer = (await self._use(Drains)).rebalancer
        return self._task_response(
            await rebalancer.enqueue_rebalance(request, str(caller), caller.principal)
        )

    @operation(
        "cluster.rebalance.plan",
        "POST /cluster/rebalance/plan",
        action="cluster.rebalance",
        dry_run="always",
    )
    @closed()
    async def plan_rebalance(self, caller: Caller, request: Rebalance) -> responses.RebalancePlan:
        """Show the migrations that a rebalance would perform, why, each host's load, and in `plan`
        what they would end."""
        from novacron.api.operations.plans.maintenance import Changes
        from novacron.api.operations.plans.planning import Planning

        rebalancer = (await self._use(Drains)).rebalancer
        rebalance, destinations = await rebalancer.plan(request, caller.principal)
        describe = partial(Changes(self._services).of_migrations, destinations)
        rebalance["plan"] = await Planning(self._services).dry_run(describe, caller)
        return rebalance

    @operation("cluster.cpu.read", "GET /cluster/cpu", action="peers.read")
    @closed()
    async def default_cpu(self, caller: Caller, request: Nothing) -> responses.ClusterCpu:
        """Get the CPU that a new VM gets by default, and what each host has beyond it."""
        return await (await self._use(Scheduling)).request_resolver.cpu.view()

    @operation("cluster.cpu.set", "POST /cluster/cpu")
    @closed()
    async def cap_default_cpu(self, caller: Caller, request: SetCpuCap) -> responses.ClusterCpu:
        """Cap the default CPU at a level or model, or lift the cap. Existing VMs keep their CPU."""
        caller.facts["cap"] = request.cap
        return await (await self._use(Scheduling)).request_resolver.cpu.set_cap(request.cap)

    @operation("cluster.balancing.read", "GET /cluster/balancing", action="peers.read")
    @closed()
    async def balancing(self, caller: Caller, request: Nothing) -> responses.Balancing:
        """Get the settings of automatic balancing, its last check and its latest migrations."""
        from novacron.orchestration.scheduler.balancing.settings import read_balancing

        return await read_balancing(self._orchestration.context)

    @operation("cluster.balancing.set", "POST /cluster/balancing")
    @closed()
    async def set_balancing(self, caller: Caller, request: SetBalancing) -> responses.Balancing:
        """Turn automatic balancing on or off, or change its settings."""
        from novacron.orchestration.scheduler.balancing.settings import set_balancing

        caller.facts["settings"] = request.model_dump(exclude_none=True)
        return await set_balancing(self._orchestration.context, request)
