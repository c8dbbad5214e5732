"""Operations on the node as a VM host."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, operation
from novacron.orchestration.doctor.component import HostDoctor
from novacron.orchestration.drains.component import Drains
from novacron.orchestration.metrics.component import VmMetrics
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.doctor.requests import RunDoctor
    from novacron.orchestration.drains.requests import DrainNode
    from novacron.orchestration.metrics.requests import ReadUsage
    from novacron.orchestration.requests import Cordon


class Node(Group):
    orchestrated = True

    @operation("node.capacity", "GET /node/capacity", action="vm.read")
    @closed()
    async def capacity(self, caller: Caller, request: Nothing) -> responses.Capacity:
        """Get this host's capacity for VMs, its committed resources and its QEMU version."""
        return await (await self._use(Vms)).capacity.view()

    @operation("node.cordon", "POST /node/cordon")
    @closed()
    async def cordon(self, caller: Caller, request: Cordon) -> responses.Capacity:
        """Stop placing new VMs on this node. Existing VMs keep running and can be started."""
        return await (await self._use(Vms)).capacity.cordon(request.reason, request.until)

    @operation("node.uncordon", "POST /node/uncordon", action="node.cordon")
    @closed()
    async def uncordon(self, caller: Caller, request: Nothing) -> responses.Capacity:
        """Allow new VMs on this node again."""
        return await (await self._use(Vms)).capacity.uncordon()

    @operation("node.drain", "POST /node/drain")
    @closed()
    async def drain(self, caller: Caller, request: DrainNode) -> responses.TaskStarted:
        """Cordon this node and migrate its VMs to other nodes. Running VMs migrate live."""
        return self._task_response(
            await (await self._use(Drains)).drainer.drain(request, str(caller))
        )

    @operation("node.drain.plan", "POST /node/drain/plan", action="node.drain", dry_run="always")
    @closed()
    async def plan_drain(self, caller: Caller, request: DrainNode) -> responses.DrainPlan:
        """Show where each VM would migrate if this node were drained. Migrates nothing."""
        return await (await self._use(Drains)).drainer.plan(request)

    @operation("node.undrain", "POST /node/undrain", action="node.drain")
    @closed()
    async def undrain(self, caller: Caller, request: Nothing) -> responses.TaskStarted:
        """Uncordon this node and migrate back the VMs that the drain moved away."""
        return self._task_response(await (await self._use(Drains)).drainer.undrain(str(caller)))

    @operation("node.usage", "GET /node/usage", action="vm.read")
    @closed()
    async def usage(self, caller: Caller, request: ReadUsage) -> responses.UsageHistory:
        """Get this host's CPU, memory, disk and network usage history."""
        return await (await self._use(VmMetrics)).usage.store.view(request.span)

    @operation("node.doctor", "POST /node/doctor", lasts="timeout_seconds")
    @closed()
    async def doctor(self, caller: Caller, request: RunDoctor) -> responses.DoctorReport:
        """Check this host from within the running services, with a remedy for each finding.

        Starts and removes a small test VM. Failed checks are reported as findings, not errors.
        """
        doctor, security = await self._use(HostDoctor), self._services.security
        return await doctor.run_host_checks(request.timeout_seconds, security.api_certificate)
