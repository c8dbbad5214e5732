"""A live restore: creates a VM whose disks are empty overlays of a backup, and starts it."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from novacron.orchestration.backups.live_copies import RestoreCopies
from novacron.orchestration.backups.requests import RestoreBackup
from novacron.orchestration.host import Host
from novacron.orchestration.host.costs import (
    CostlyTask,
    cost_of_task,
)
from novacron.orchestration.vms.power_commands import StartTask
from novacron.orchestration.vms.views import summary
from novacron.tasks.children import run_child
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import check_done
from novacron.tasks.traits import Resource, Traits
from novacron.units import VmId
from novacron.vm.backups.reader import BackupReader
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmError

if TYPE_CHECKING:
    from novacron import responses


class LiveRestoreTask(CostlyTask):
    KIND = "backup.restore_live"
    TRAITS = Traits(
        title="Restoring {} live from a backup",
        report="plain",
        resource=Resource("vm", id_at="", makes="vm"),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    restore: str  # the task that creates the VM

    def cost(self, host: Host) -> str:
        restores = (task for task in host.tasks.unfinished() if task.id == self.restore)
        return next((cost_of_task(host, task) for task in restores), "")

    @classmethod
    def audited_task(cls, task: Task) -> str:
        return str(task.arguments["restore"])


class LiveRestores:
    def __init__(self, host: Host, copies: RestoreCopies) -> None:
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._power = host.power
        self._hypervisor = host.hypervisor
        self._copies = copies
        host.tasks.register(LiveRestoreTask, self._run)

    async def start_after(self, restore: Task) -> Task:
        """Queue a task that waits for *restore*, and then starts the VM that it has created."""
        arguments = LiveRestoreTask(restore=restore.id)
        return await self._tasks.enqueue(
            arguments, restore.subject, caller=restore.caller, resumes=True
        )

    async def prepare(self, id: VmId, request: RestoreBackup) -> None:
        """Let the server of the new VM *id* derive its key while restic finds the backup."""
        await self._copies.expect(id, request.target)

    async def defer_disks(
        self, task: TaskContext, id: VmId, name: str, request: RestoreBackup, reader: BackupReader
    ) -> None:
        """Make *reader* leave the disks of the new VM *id* in the target, and serve them from there."""
        chains = {disk.name: reader.chain(disk) for disk in writable_disks(reader.manifest.vm)}
        if not chains:
            return
        task.progress(f"opening the disks in {request.target}")
        server = await self._copies.begin(id, name, [*chains.values()], reader.manifest_snapshot)
        reader.deferred = {disk: server.disk_bytes(chain) for disk, chain in chains.items()}

    async def _run(self, task: TaskContext, arguments: LiveRestoreTask) -> None:
        restore = Task(id=arguments.restore, kind="")
        restored = await run_child(self._tasks, restore, task, task.progress)
        check_done(restored)
        vm = self._inventory.get(VmId(restored.holds[0]))
        task.progress(f"starting {vm.name}")
        start = await self._tasks.enqueue(
            StartTask(id=vm.id), vm.name, caller=task.task.caller, holds=[vm.id], resumes=True
        )
        started = await run_child(self._tasks, start, task)
        result = cast("responses.NewVmResult", restored.result).copy()
        try:
            check_done(started)
        except VmError as exc:
            # The restore stands: its disks are copied while the VM is stopped.
            why = "; ".join(filter(None, (exc.what, exc.why, exc.remedy)))
            notes = result.get("warning"), f"{vm.name} did not start: {why}"
            result["warning"] = "; ".join(filter(None, notes))
        vm = self._inventory.get(vm.id)
        result["vm"] = summary(vm, self._power, "", self._hypervisor.accelerator_name)
        await task.commit(result=result)
