"""Restoring a backup as a new VM."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Literal

from novacron.files.stored import Stored, new_id
from novacron.orchestration.backups.library import BackupLibrary, byte_progress, within_dry_run
from novacron.orchestration.backups.lineage import Projects, existing_vm, is_own
from novacron.orchestration.backups.live_restores import LiveRestores
from novacron.orchestration.backups.network_definitions import create_command
from novacron.orchestration.backups.requests import RestoreBackup
from novacron.orchestration.backups.targets import backup_view
from novacron.orchestration.host import Host
from novacron.orchestration.host.costs import (
    CostlyTask,
    cost_of_unread_disks,
)
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.hooks import Hooks, Origin
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.relations import renamed
from novacron.orchestration.host.task_plans import as_notes, losses_to_restored
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.nodes.vm_history.core import ancestors_of
from novacron.orchestration.nodes.vm_history.returns import held_back, with_origin
from novacron.orchestration.storage.archive_imports import Adapt, VmImports
from novacron.orchestration.storage.returning_vms import ReturningVm, notes_on_shared_ports
from novacron.parsing.project_names import (
    SEPARATOR,
    in_project,
    name_beside,
    project_of,
    short_name,
    with_project,
)
from novacron.tasks.children import run_child
from novacron.tasks.queue import Task, TaskContext, Tasks
from novacron.tasks.record import TaskArguments, check_done
from novacron.tasks.references import as_name
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.archive.installation import UnpackedVm
from novacron.vm.backups.index import Backup, Index
from novacron.vm.backups.manifest import Lineage
from novacron.vm.backups.reader import BackupReader
from novacron.vm.cloud_init.seed import instance_id
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import NO_VM_ID, Nic, Vm
from novacron.vm.storage.pool import LOCAL, Pool
from novacron.vm.storage.pools import Pools

if TYPE_CHECKING:
    from novacron import responses


class PlannedChanges(Stored):
    """What the plan of ``restore --all`` gives a VM in place of what its backup has."""

    name: str
    nics: tuple[Nic, ...]
    autostart: Literal["last", "always", "never"]


class RestoreTask(CostlyTask):
    KIND = "backup.restore"
    TRAITS = Traits(
        title="Restoring {} from a backup",
        report="plain",
        resource=Resource("vm", id_at="id", makes="vm"),
        visible_to="project",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=False,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    request: RestoreBackup
    changes: PlannedChanges | None = None
    usable: Projects = frozenset()

    def cost(self, host: Host) -> str:
        return cost_of_unread_disks(host.pools, self.request.pool)

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, str]:
        return {"id": task.holds[0]}


class BackupRestores:
    """A restored VM gets a new id: the original, its replica or its trash may still exist."""

    def __init__(
        self,
        host: Host,
        hooks: Hooks,
        library: BackupLibrary,
        imports: VmImports,
        networks: NetworkTopology,
        live: LiveRestores,
    ) -> None:
        self._hooks = hooks
        self._live = live
        self._library = library
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._admission = host.admission
        self._imports = imports
        self._networks = networks
        host.tasks.register(RestoreTask, self._run_restore)

    async def restore(
        self, request: RestoreBackup, caller: str, usable: Projects = frozenset()
    ) -> Task:
        await self._library.find_target(request.target)
        self._pools.get(request.pool or LOCAL)
        name = _new_name(request, as_name(request.source))
        is_placed = request.project or SEPARATOR in (request.name or "")
        if not is_placed and (label := self._library.label_of_unknown(request.source)):
            name = label
        else:
            await self._check_name_free(name)
        arguments = RestoreTask(id=new_id(), request=request, usable=usable)
        task = await self._tasks.enqueue(arguments, name, caller=caller, holds=[arguments.id])
        return await self._live.start_after(task) if request.live else task

    def plan(self, request: RestoreBackup, usable: Projects) -> Change:
        """Only a dry run reads the backup, and so knows the VM."""

        async def with_new_vm() -> Change:
            arguments = RestoreTask(id=new_id(), request=request, usable=usable)
            with within_dry_run(request.target):
                placed, name, index, reader = await self._choose(None, arguments)
            saved = reader.manifest.vm
            returning = await self.preview(reader, name)
            held = held_back(saved, returning.origin)[0]
            vm = await self._imports.preview_restore(held, name, request.pool)
            vm = with_origin(self._as_descendant(vm, saved, reader.backup), saved, returning.origin)
            notes = [
                *self._notes(placed, index, reader, usable),
                *returning.taken,
                *returning.notes,
            ]
            return Change(edited=[vm], notes=notes)

        return Change(new_names=[_new_name(request, as_name(request.source))], refine=with_new_vm)

    def _as_descendant(self, vm: Vm, saved: Vm, backup: Backup) -> Vm:
        """Return the preview *vm* with the history that its restore would give it here."""
        guest, others = instance_id(saved), self._inventory.vms.values()
        # A MAC that is taken on this node is replaced before the others are reserved.
        macs = {nic.mac.lower() for nic in saved.nics if nic.network}
        macs -= {nic.mac.lower() for other in others for nic in other.nics if not nic.isolated}
        is_same_guest = (
            short_name(vm.name).lower() == short_name(saved.name).lower()
            and all(instance_id(other) != guest for other in others)
            and macs.isdisjoint(self._networks.nics)
        )
        ancestors = saved.ancestors_of_copy(backup.created_at)
        return vm.model_copy(
            update={"ancestors": ancestors, "instance_id": guest if is_same_guest else None}
        )

    async def _check_name_free(self, name: str) -> None:
        try:
            await self._admission.names.check(name)
        except VmConflictError as exc:
            raise VmConflictError(
                exc.what,
                why=exc.why,
                remedy="restore a copy with --name NEW, or replace the VM's disks with --replace",
            ) from exc

    async def _choose(
        self, task: TaskContext | None, arguments: RestoreTask
    ) -> tuple[RestoreBackup, str, Index, BackupReader]:
        """Open the backup, and return the request with its project, and the new VM's free name."""
        request, changes = arguments.request, arguments.changes
        repository, index = await self._library.open(task, request.target)
        # A copy overwrites nothing, and the result says whose backup it is.
        backup = self._library.choose(
            index, request.target, request.source, request.at, arguments.usable, or_namesake=True
        )
        reader = await BackupReader.open(repository, index, backup, byte_progress(task))
        if request.name and (original := existing_vm(request.source, self._library.vms())):
            # The copy belongs beside the VM, which may have changed projects since the backup.
            beside = with_project(name_beside(original.name, request.name))
            request = request.model_copy(update={"name": beside})
        if not changes:
            request = _in_owning_project(request, backup, reader.manifest.vm.name)
        name = _new_name(request, (changes or reader.manifest.vm).name)
        await self._check_name_free(name)
        return request, name, index, reader

    async def _run_restore(self, task: TaskContext, arguments: RestoreTask) -> None:
        request, changes = arguments.request, arguments.changes
        if request.live:
            await self._live.prepare(arguments.id, request)
        request, name, index, reader = await self._choose(task, arguments)
        pool = self._imports.pool_choice(task, arguments.id, request.pool)
        if request.live:
            await self._live.defer_disks(task, arguments.id, name, request, reader)

        saved = reader.manifest.vm
        # The plan of `restore --all` has judged its VMs together.
        returning = None if changes else await self.preview(reader, name)

        def restored(vm: Vm) -> Vm:
            if returning is None:
                return vm.model_copy(update=dict(changes or ()))
            return held_back(with_origin(vm, saved, returning.origin), returning.origin)[0]

        async def unpack(adapt: Adapt) -> UnpackedVm:
            return await reader.unpack(
                self._pools, pool, arguments.id, lambda vm: adapt(restored(vm))
            )

        async def judged_again(vm: Vm) -> tuple[Vm, list[str]]:
            """The VM may have come back in another way while its disks were being copied."""
            history = await self._hooks.vm_history.use()
            await turn.enter_async_context(history.turn(saved, arguments.id))
            if returning is None or returning.origin.doubt:
                return vm, []
            now = await self._origin_of(reader)
            return held_back(with_origin(vm, saved, now), now)

        async def finish(vm: Vm) -> tuple[Vm, list[str]]:
            vm, notes = await judged_again(vm)
            if plan := await losses_to_restored(self._hooks, vm):
                origin["plan"] = plan
                notes += as_notes(plan)
            return vm, notes

        notes = []
        if returning:
            notes = self._notes(request, index, reader, arguments.usable) + returning.notes
        origin: responses.VmOrigin = {"backup": backup_view(request.target, reader.backup)}
        if notes:
            origin["warning"] = "; ".join(notes)
        chosen = name if request.name else ""
        async with AsyncExitStack() as turn:
            await self._imports.create_vm(
                task,
                arguments.id,
                chosen,
                pool,
                unpack,
                origin,
                project=request.project,
                finish=finish,
            )

    async def _origin_of(self, reader: BackupReader) -> Origin:
        origin = await (await self._hooks.vm_history.use()).origin_of(reader.manifest.vm)
        if not origin.doubt and self._is_of_another_cluster(reader.backup):
            doubt = "the original may still exist in the cluster that made the backup"
            return origin._replace(doubt=doubt)
        return origin

    def _is_of_another_cluster(self, backup: Backup) -> bool:
        return backup.cluster not in ("", self._library.cluster_id())

    async def preview(self, reader: BackupReader, name: str) -> ReturningVm:
        """Return the settings that the backup would give the VM *name*; change nothing.

        The VM has no id yet, and the original's files.
        """
        history = await self._hooks.vm_history.use()
        original, origin = reader.manifest.vm, await self._origin_of(reader)
        vm, notes = held_back(renamed(original, name).model_copy(update={"id": NO_VM_ID}), origin)
        if not origin.exists:
            notes += notes_on_shared_ports(vm, self._inventory.vms.values())
        notes += history.notes_on_restore(original, origin, name)
        return ReturningVm(vm, origin, notes, await Reservations(self._hooks).notes_on_taken(vm))

    def _notes(
        self, request: RestoreBackup, index: Index, reader: BackupReader, usable: Projects
    ) -> list[str]:
        notes = reader.doubts + [
            f"network {one['name']} was created like this: `{create_command(one)}`"
            for one in reader.manifest.networks
            if one["name"] not in self._networks.networks
            and project_of(_new_name(request, reader.manifest.vm.name))
            == project_of(reader.manifest.vm.name)
        ]
        vm, cluster = reader.manifest.vm, reader.backup.cluster
        if self._is_of_another_cluster(reader.backup):
            notes.append(f"the backup was made by another cluster, {cluster[:8]}")
        elif reader.backup.is_unowned:
            notes.append(f"the backup may be that of an earlier project {project_of(vm.name)}")
        ancestors = ancestors_of(vm.id, vm.ancestors, vm.instance_id)
        restored = Lineage(id=vm.id, name=vm.name, ancestors=ancestors)
        candidates = self._library.match(index, request.source, usable or frozenset()).backups
        is_gone = all(
            one.name.lower() != as_name(request.source).lower() for one in self._library.vms()
        )
        if is_gone and not all(is_own(one, restored) for one in candidates):
            notes.append(
                f"several VMs had the name {vm.name}, and this is the one with the id {vm.id[:8]}; `novacron backup list {vm.name}` shows the backups of all"
            )
        return notes


def _in_owning_project(request: RestoreBackup, backup: Backup, made_as: str) -> RestoreBackup:
    """A backup's project may have been renamed, or the backup given to another."""
    if (owner := project_of(backup.vm_name)) == project_of(made_as):
        return request
    if request.name:
        name = with_project(name_beside(backup.vm_name, request.name))
        return request.model_copy(update={"name": name})
    return request.model_copy(update={"project": request.project or owner})


def _new_name(request: RestoreBackup, former: str) -> str:
    if request.name:
        return name_beside(former, request.name)
    return in_project(request.project, former) if request.project else former


async def run_subtask(
    tasks: Tasks, parent: TaskContext, arguments: TaskArguments, vm_name: str, vm_id: VmId
) -> Task:
    """Run a task that holds a VM, and is cancelled with *parent*. Raises its error."""
    child = await tasks.enqueue(arguments, vm_name, caller=parent.task.caller, holds=[vm_id])
    done = await run_child(tasks, child, parent)
    check_done(done)
    return done


def choose_pool(pools: Pools, requested: str | None, former: str) -> Pool:
    exists = any(pool.name == former for pool in pools.all())
    return pools.get(requested or (former if exists else LOCAL))
