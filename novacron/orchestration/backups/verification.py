"""Proves that backups can be restored: by reading them, or by booting one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.files.stored import new_id
from novacron.orchestration.backups import core
from novacron.orchestration.backups.library import BackupLibrary, byte_progress
from novacron.orchestration.backups.lineage import Projects
from novacron.orchestration.backups.requests import VerifyBackup
from novacron.orchestration.backups.restores import choose_pool
from novacron.orchestration.backups.targets import backup_view
from novacron.orchestration.backups.verification_log import Attempt, VerificationLog
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.pacing import stalls
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.references import as_name
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import GIB, VmId
from novacron.vm.archive import installation
from novacron.vm.backups.reader import BackupReader
from novacron.vm.errors import VmInvalidError, VmUnresponsiveError
from novacron.vm.live import disk_setup
from novacron.vm.qemu.guest import Guest
from novacron.vm.settings import PolicySettings
from novacron.vm.spec import NO_VM_ID, Vm

if TYPE_CHECKING:
    from novacron import responses

POLL_INTERVAL_SECONDS: Final = 0.25


class VerifyTask(TaskArguments):
    KIND = "backup.verify"
    TRAITS = Traits(
        title="Verifying backups of {}",
        report="plain",
        resource=Resource("backup_or_target", id_at="", makes=None),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: str  # of the throw-away VM
    request: VerifyBackup
    schedule: str = ""  # with one, the request's source is a VM's id
    run_at: float = 0.0
    usable: Projects = frozenset()


class RemoveTrialVm(UndoStep):
    KIND = "remove_trial_vm"
    id: VmId
    pool: str


class BackupVerification:
    """The throw-away VM has no record, so nothing lists, restarts, replicates or backs it up."""

    def __init__(
        self, host: Host, library: BackupLibrary, log: VerificationLog, provisioner: VmProvisioner
    ) -> None:
        self._library = library
        self._log = log
        self._pools = host.pools
        self._tasks = host.tasks
        self._admission = host.admission
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._provisioner = provisioner
        host.tasks.register(VerifyTask, self._run)
        host.tasks.register_undo(RemoveTrialVm, self._remove_vm, safe_later=True)

    async def verify(
        self, request: VerifyBackup, caller: str, usable: Projects = frozenset()
    ) -> Task:
        target = await self._library.find_target(request.target)
        if request.source is None and (request.boot or request.at is not None):
            raise VmInvalidError("--boot and --at apply to one backup", remedy="name its VM")
        arguments = VerifyTask(id=new_id(), request=request, usable=usable)
        label = self._library.label_of_unknown(request.source, target.name)
        subject = label or as_name(request.source or target.name)
        return await self._tasks.enqueue(arguments, subject, caller=caller, holds=[arguments.id])

    async def _run(self, task: TaskContext, arguments: VerifyTask) -> None:
        request = arguments.request
        result: responses.VerificationResult
        if request.source is None:
            result = {"backups": await self._check_target(task, request.target)}
            await task.commit(result=result)
            return
        target = await self._library.find_target(request.target)
        attempt = Attempt(request.boot, arguments.schedule, arguments.run_at)
        # A schedule vouches for the VM itself, not for one that it was restored from.
        vm_id = VmId(request.source) if arguments.schedule and request.source else NO_VM_ID
        try:
            repository, index = await self._library.open(task, target.name, vm_id)
            backup = self._library.choose(
                index, target.name, request.source, request.at, arguments.usable
            )
            # It may be that of a later backup, which an intact older one must not cover up.
            if index.unreadable and not core.with_id([backup], request.source):
                raise repository.damaged(index.unreadable[0])
        except NovaCronError as exc:
            if vm_id:
                self._log.add_failure(target, vm_id, attempt, exc)
            raise
        result = {"backup": backup_view(request.target, backup)}
        async with self._log.reading(target, backup, attempt):
            reader = await BackupReader.open(repository, index, backup, byte_progress(task))
            # Chosen with the cache: without it, a damaged backup would pass unseen for an older one.
            reader = await reader.reopen_without_caches()
            if request.boot:
                result["boot_seconds"] = await self._boot(task, arguments, reader)
            else:
                await reader.verify()
        await task.commit(result=result)

    async def _check_target(self, task: TaskContext, target: str) -> int:
        repository, index = await self._library.open(task, target)
        with self._log.reading_all(await self._library.find_target(target), index):
            for backup in index.backups:
                if missing := index.missing_files(backup):
                    raise repository.damaged(
                        f"backup {backup.id} of {backup.vm_name} lacks {missing[0]}"
                    )
            task.progress(f"reading all data in {repository.name}")
            await repository.check()
        return len(index.backups)

    async def _boot(self, task: TaskContext, arguments: VerifyTask, reader: BackupReader) -> float:
        """Return the seconds until the guest agent answered. Raises VmError."""
        request = arguments.request
        pool = choose_pool(self._pools, request.pool, reader.manifest.vm.pool)
        undo = RemoveTrialVm(id=arguments.id, pool=pool.name)
        await task.record_undo(undo)
        vm, images = await reader.unpack(self._pools, pool, arguments.id, self._isolate)
        task.progress("waiting for the guest agent")
        await self._admission.admit(vm, Purpose.IMPORT, runs=True, trial=True)
        with self._admission.reserving(vm):
            began = trio.current_time()
            guest = await self._hypervisor.start(vm, {image.id: image for image in images})
            why = await self._wait_for_agent(vm, guest, request.timeout_seconds)
            seconds = trio.current_time() - began
        if why:
            raise VmUnresponsiveError(
                f"the backup of {reader.backup.vm_name} was restored, but its guest agent did not answer",
                why=why,
                remedy="install qemu-guest-agent in the guest, raise --timeout, or restore a copy and open its console",
            )
        await self._remove_vm(undo)
        return round(seconds, 1)

    async def _isolate(self, vm: Vm) -> Vm:
        changes = {"name": _trial_name(vm.id), "nics": (), "pci_devices": (), "firewall": None}
        vm = Vm.model_validate(vm.model_dump(exclude=set(PolicySettings.__annotations__)) | changes)
        await self._admission.admit(vm, Purpose.IMPORT, runs=True, trial=True)
        return await self._power.make_bootable(vm)

    async def _wait_for_agent(self, vm: Vm, guest: Guest, timeout_seconds: float) -> str:
        """Return why the agent did not answer, or an empty string."""
        with stalls.move_on_after(timeout_seconds) as waiting:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(guest.supervise)
                await disk_setup.finish_start(self._hypervisor, guest, vm)
                while not guest.ended.is_set() and not await guest.agent.ping():
                    with trio.move_on_after(POLL_INTERVAL_SECONDS):
                        await guest.ended.wait()
                nursery.cancel_scope.cancel()
        if guest.ended.is_set():
            message = await trio.to_thread.run_sync(self._hypervisor.last_error, guest.id)
            return "the guest kernel panicked" if guest.panicked else message or "the VM stopped"
        return f"timed out after {timeout_seconds:g} s" if waiting.cancelled_caught else ""

    async def _remove_vm(self, step: RemoveTrialVm) -> None:
        vm = Vm(id=step.id, name=_trial_name(step.id), pool=step.pool, memory_bytes=GIB)
        await self._provisioner.remove_files(vm)
        await self._hypervisor.exit_status(step.id)  # The launcher forgets the process.
        if step.pool not in self._pools.given_up:
            await installation.remove_unpacked(self._pools, self._pools.get(step.pool), step.id)


def _trial_name(vm_id: VmId) -> str:
    return f"verify-{vm_id[:8]}"
