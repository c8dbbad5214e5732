"""Operations on virtual machines."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from novacron.api.operations.operation import Group, Operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration import requests


class Vms(Group):
    async def all(self, caller: Caller, request: Nothing) -> JsonObject:
        """Every machine of this node in short: without disks, network cards and snapshots."""
        return {"vms": list(self._machines.list())}

    async def view(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """One machine, whole: what it is doing, its disks, network cards and snapshots."""
        answer: JsonObject = await self._machines.view(request.vm)
        return answer

    async def create(self, caller: Caller, request: requests.CreateVm) -> JsonObject:
        """Make a machine and start it, on the node that is best for it unless one is named. Refused at once
        where a name, image, port, size or the host's memory will not do. The task's result has the machine."""
        scheduler = self._orchestration.scheduler
        return await scheduler.create(request, str(caller), caller.principal, here=caller.here)

    async def edit(self, caller: Caller, request: requests.EditVm) -> JsonObject:
        """Change a machine. Only what is given changes; `restart_needed` says whether some of it waits
        for the next start."""
        answer: JsonObject = await self._machines.edit(request)
        return answer

    async def delete(self, caller: Caller, request: requests.DeleteVm) -> JsonObject:
        """Delete a machine with its disks and snapshots. One that runs is refused without `force`."""
        return self._started(await self._machines.delete(request, str(caller)))

    async def start(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """Start a machine."""
        return self._started(await self._machines.start(request, str(caller)))

    async def stop(self, caller: Caller, request: requests.StopVm) -> JsonObject:
        """Ask the guest to shut down; with `force`, end it at once."""
        return self._started(await self._machines.stop(request, str(caller)))

    async def restart(self, caller: Caller, request: requests.RestartVm) -> JsonObject:
        """Shut the guest down and start it again; with `force`, without asking it."""
        return self._started(await self._machines.restart(request, str(caller)))

    async def pause(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """Halt a machine's processors. Its memory stays."""
        answer: JsonObject = await self._machines.pause(request)
        return answer

    async def resume(self, caller: Caller, request: requests.OfVm) -> JsonObject:
        """Go on with a paused machine."""
        answer: JsonObject = await self._machines.resume(request)
        return answer

    async def snapshot(self, caller: Caller, request: requests.TakeSnapshot) -> JsonObject:
        """Keep a machine as it is now, to return to."""
        return self._started(await self._machines.snapshot(request, str(caller)))

    async def restore(self, caller: Caller, request: requests.RestoreSnapshot) -> JsonObject:
        """Return a machine to a snapshot. What was written since is lost."""
        return self._started(await self._machines.restore(request, str(caller)))

    async def delete_snapshot(self, caller: Caller, request: requests.DeleteSnapshot) -> JsonObject:
        """Delete a snapshot. The machine stays as it is."""
        return self._started(await self._machines.delete_snapshot(request, str(caller)))

    async def clone(self, caller: Caller, request: requests.CloneVm) -> JsonObject:
        """Make another machine from one, or from a snapshot of it. The task's result has its `id` and `name`."""
        return self._started(await self._machines.clone(request, str(caller)))

    async def migrate(self, caller: Caller, request: requests.MigrateVm) -> JsonObject:
        """Move a machine to another node of the cluster. One that runs goes on running. The task's result
        has `seconds` and `downtime_seconds`."""
        return self._started(await self._orchestration.migration.migrate(request, str(caller)))

    async def plan_migration(self, caller: Caller, request: requests.MigrateVm) -> JsonObject:
        """Whether a machine could move to another node, how much would be sent, and how long that would
        take. Moves nothing."""
        return await self._orchestration.migration.foresee(request)

    async def add_disk(self, caller: Caller, request: requests.AddDisk) -> JsonObject:
        """Give a machine another, empty disk."""
        return self._started(await self._machines.add_disk(request, str(caller)))

    async def resize_disk(self, caller: Caller, request: requests.ResizeDisk) -> JsonObject:
        """Make a disk larger."""
        return self._started(await self._machines.resize_disk(request, str(caller)))

    async def remove_disk(self, caller: Caller, request: requests.RemoveDisk) -> JsonObject:
        """Take a disk away from a machine, and delete it."""
        return self._started(await self._machines.remove_disk(request, str(caller)))

    async def execute(self, caller: Caller, request: requests.Execute) -> JsonObject:
        """Run a command in the guest, by its guest agent, and answer with what it said."""
        answer: JsonObject = await self._machines.execute(request)
        return answer

    async def log(self, caller: Caller, request: requests.ReadLog) -> JsonObject:
        """What the machine's serial console showed last."""
        answer: JsonObject = await self._machines.log(request)
        return answer

    async def usage(self, caller: Caller, request: requests.ReadVmUsage) -> JsonObject:
        """What a machine has used of processors, memory, disks and network while it ran on this node."""
        machine = await self._machines.view(request.vm)
        return self._orchestration.usage.view(request.span, machine["id"])

    def table(self) -> tuple[Operation, ...]:
        row = partial(Operation, orchestrated=True)
        one, snapshots, disks = "/vms/{vm}", "/vms/{vm}/snapshots", "/vms/{vm}/disks"
        return (
            row("vm.list", "vm.read", "GET", "/vms", self.all, answer="VmList"),
            row("vm.read", "vm.read", "GET", one, self.view, "OfVm", "Vm"),
            row("vm.create", "vm.create", "POST", "/vms", self.create, "CreateVm"),
            row("vm.edit", "vm.edit", "PATCH", one, self.edit, "EditVm", "Vm"),
            row("vm.delete", "vm.delete", "DELETE", one, self.delete, "DeleteVm"),
            row("vm.start", "vm.start", "POST", one + "/start", self.start, "OfVm"),
            row("vm.stop", "vm.stop", "POST", one + "/stop", self.stop, "StopVm"),
            row("vm.restart", "vm.restart", "POST", one + "/restart", self.restart, "RestartVm"),
            row("vm.pause", "vm.pause", "POST", one + "/pause", self.pause, "OfVm", "Vm"),
            row("vm.resume", "vm.resume", "POST", one + "/resume", self.resume, "OfVm", "Vm"),
            row("vm.snapshot", "vm.snapshot", "POST", snapshots, self.snapshot, "TakeSnapshot"),
            row(
                "vm.restore",
                "vm.restore",
                "POST",
                one + "/restore",
                self.restore,
                "RestoreSnapshot",
            ),
            row(
                "vm.snapshot.delete",
                "vm.snapshot.delete",
                "DELETE",
                snapshots + "/{snapshot}",
                self.delete_snapshot,
                "DeleteSnapshot",
            ),
            row("vm.clone", "vm.clone", "POST", one + "/clone", self.clone, "CloneVm"),
            row("vm.migrate", "vm.migrate", "POST", one + "/migrate", self.migrate, "MigrateVm"),
            row(
                "vm.migrate.plan",
                "vm.migrate",
                "POST",
                one + "/migrate/plan",
                self.plan_migration,
                "MigrateVm",
                "MovePlan",
            ),
            row("vm.disk.add", "vm.disk.add", "POST", disks, self.add_disk, "AddDisk"),
            row(
                "vm.disk.resize",
                "vm.disk.resize",
                "PATCH",
                disks + "/{disk}",
                self.resize_disk,
                "ResizeDisk",
            ),
            row(
                "vm.disk.remove",
                "vm.disk.remove",
                "DELETE",
                disks + "/{disk}",
                self.remove_disk,
                "RemoveDisk",
            ),
            row(
                "vm.exec",
                "vm.exec",
                "POST",
                one + "/exec",
                self.execute,
                "Execute",
                "Executed",
                lasts="timeout",
            ),
            row("vm.log", "vm.log", "GET", one + "/log", self.log, "ReadLog", "ConsoleLog"),
            row(
                "vm.usage",
                "vm.read",
                "GET",
                one + "/usage",
                self.usage,
                "ReadVmUsage",
                "UsageHistory",
            ),
        )

    @property
    def _machines(self) -> Any:
        return self._orchestration.machines
