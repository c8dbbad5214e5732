"""Operations on virtual machines."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration import requests


class Vms(Group):
    orchestrated = True

    @operation("vm.list", "GET /vms", action="vm.read", answer="VmList")
    async def all(self, caller: Caller, request: Nothing) -> JsonObject:
        """Every machine of this node in short: without disks, network cards and snapshots."""
        return {"vms": list(self._orchestration.machines.list())}

    @operation("vm.read", "GET /vms/{vm}", answer="Vm")
    async def view(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """One machine, whole: what it is doing, its disks, network cards and snapshots."""
        stranded = await self._orchestration.failover.stranded.view(request.vm)
        return stranded or await self._orchestration.machines.view(request.vm)

    @operation("vm.create", "POST /vms")
    async def create(self, caller: Caller, request: requests.CreateVm) -> JsonObject:
        """Make a machine and start it, on the node that is best for it unless one is named. Refused at once
        where a name, image, port, size or the host's memory will not do. The task's result has the machine."""
        scheduler = self._orchestration.scheduler
        return await scheduler.create(request, str(caller), caller.principal, here=caller.here)

    @operation("vm.edit", "PATCH /vms/{vm}", answer="Vm")
    async def edit(self, caller: Caller, request: requests.EditVm) -> JsonObject:
        """Change a machine. Only what is given changes; `restart_needed` says whether some of it waits
        for the next start."""
        return await self._orchestration.scheduler.edit(request)

    @operation("vm.delete", "DELETE /vms/{vm}")
    async def delete(self, caller: Caller, request: requests.DeleteVm) -> JsonObject:
        """Delete a machine with its disks and snapshots. One that runs is refused without `force`."""
        return self._started(await self._orchestration.machines.delete(request, str(caller)))

    @operation("vm.start", "POST /vms/{vm}/start")
    async def start(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """Start a machine."""
        return self._started(await self._orchestration.machines.start(request, str(caller)))

    @operation("vm.stop", "POST /vms/{vm}/stop")
    async def stop(self, caller: Caller, request: requests.StopVm) -> JsonObject:
        """Ask the guest to shut down; with `force`, end it at once."""
        return self._started(await self._orchestration.machines.stop(request, str(caller)))

    @operation("vm.restart", "POST /vms/{vm}/restart")
    async def restart(self, caller: Caller, request: requests.RestartVm) -> JsonObject:
        """Shut the guest down and start it again; with `force`, without asking it."""
        return self._started(await self._orchestration.machines.restart(request, str(caller)))

    @operation("vm.pause", "POST /vms/{vm}/pause", answer="Vm")
    async def pause(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """Halt a machine's processors. Its memory stays."""
        return await self._orchestration.machines.pause(request)

    @operation("vm.resume", "POST /vms/{vm}/resume", answer="Vm")
    async def resume(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """Go on with a paused machine."""
        return await self._orchestration.machines.resume(request)

    @operation("vm.snapshot", "POST /vms/{vm}/snapshots")
    async def snapshot(self, caller: Caller, request: requests.TakeSnapshot) -> JsonObject:
        """Keep a machine as it is now, to return to."""
        return self._started(await self._orchestration.machines.snapshot(request, str(caller)))

    @operation("vm.restore", "POST /vms/{vm}/restore")
    async def restore(self, caller: Caller, request: requests.RestoreSnapshot) -> JsonObject:
        """Return a VM to a snapshot. What was written since goes to the trash; see the result's `trash`."""
        return self._started(await self._orchestration.machines.restore(request, str(caller)))

    @operation("vm.snapshot.delete", "DELETE /vms/{vm}/snapshots/{snapshot}")
    async def delete_snapshot(self, caller: Caller, request: requests.DeleteSnapshot) -> JsonObject:
        """Delete a snapshot. The machine stays as it is."""
        return self._started(
            await self._orchestration.machines.delete_snapshot(request, str(caller))
        )

    @operation("vm.clone", "POST /vms/{vm}/clone")
    async def clone(self, caller: Caller, request: requests.CloneVm) -> JsonObject:
        """Make another machine from one, or from a snapshot of it. The task's result has its `id` and `name`."""
        return self._started(await self._orchestration.machines.clone(request, str(caller)))

    @operation("vm.migrate", "POST /vms/{vm}/migrate")
    async def migrate(self, caller: Caller, request: requests.MigrateVm) -> JsonObject:
        """Move a machine to another node of the cluster. One that runs goes on running. The task's result
        has `seconds` and `downtime_seconds`."""
        return self._started(await self._orchestration.migration.migrate(request, str(caller)))

    @operation(
        "vm.migrate.plan",
        "POST /vms/{vm}/migrate/plan",
        action="vm.migrate",
        answer="MovePlan",
        dry_run="always",
    )
    async def plan_migration(self, caller: Caller, request: requests.MigrateVm) -> JsonObject:
        """Whether a VM could migrate to another node, how much would be sent, and how long that would
        take. Moves nothing."""
        return await self._orchestration.migration.dry_run(request)

    @operation("vm.disk.add", "POST /vms/{vm}/disks")
    async def add_disk(self, caller: Caller, request: requests.AddDisk) -> JsonObject:
        """Give a machine another, empty disk."""
        return self._started(await self._orchestration.machines.add_disk(request, str(caller)))

    @operation("vm.disk.resize", "PATCH /vms/{vm}/disks/{disk}")
    async def resize_disk(self, caller: Caller, request: requests.ResizeDisk) -> JsonObject:
        """Make a disk larger."""
        return self._started(await self._orchestration.machines.resize_disk(request, str(caller)))

    @operation("vm.disk.remove", "DELETE /vms/{vm}/disks/{disk}")
    async def remove_disk(self, caller: Caller, request: requests.RemoveDisk) -> JsonObject:
        """Take a disk from a VM. Its content goes to the trash; see the result's `trash`."""
        return self._started(await self._orchestration.machines.remove_disk(request, str(caller)))

    @operation("vm.exec", "POST /vms/{vm}/exec", answer="Executed", lasts="timeout")
    async def execute(self, caller: Caller, request: requests.Execute) -> JsonObject:
        """Run a command in the guest, by its guest agent, and answer with what it said."""
        return await self._orchestration.machines.execute(request)

    @operation("vm.log", "GET /vms/{vm}/log", answer="ConsoleLog")
    async def log(self, caller: Caller, request: requests.ReadLog) -> JsonObject:
        """What the machine's serial console showed last."""
        return await self._orchestration.machines.log(request)

    @operation("vm.usage", "GET /vms/{vm}/usage", action="vm.read", answer="UsageHistory")
    async def usage(self, caller: Caller, request: requests.ReadVmUsage) -> JsonObject:
        """What a machine has used of processors, memory, disks and network while it ran on this node."""
        machine = await self._orchestration.machines.view(request.vm)
        return self._orchestration.usage.view(request.span, machine["id"])
