"""Operations on the replicas that this node holds."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from novacron.files.stored import new_id
from novacron.orchestration.availability.replication.replica_store import ReplicaStore
from novacron.orchestration.availability.replication.requests import CloneReplica
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.promises import Change, Loss
from novacron.orchestration.storage.clones import clone_record
from novacron.orchestration.vms.nic_warnings import as_warning, notes_on_clone
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.orchestration.vms.replica_index import Round
from novacron.parsing.project_names import name_beside
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.references import find
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.vm.live.point_in_time import data_disks
from novacron.vm.spec import Vm
from novacron.vm.storage import replica_files
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.volumes import Volume

if TYPE_CHECKING:
    from novacron import responses


class CloneReplicaTask(TaskArguments):
    KIND = "replica.clone"
    TRAITS = Traits(
        title="Creating {} from a replica",
        report="plain",
        resource=Resource("vm", id_at="clone_id", makes="vm"),
        visible_to="project",
        takes_slot=True,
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
    id: str
    """Id of the replicated VM. The clone's name is the task's subject."""
    clone_id: str = Field(default_factory=new_id)

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, str]:
        # A task of release ca96932b holds nothing.
        return {"new_id": task.holds[0]} if task.holds else {}


class RemoveCloneFiles(UndoStep):
    KIND = "remove_files"
    machine: Vm


class Replicas:
    def __init__(
        self,
        host: Host,
        provisioner: VmProvisioner,
        replica_store: ReplicaStore,
        reservations: Reservations,
    ) -> None:
        self._reservations = reservations
        self._pools = host.pools
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._admission = host.admission
        self._provisioner = provisioner
        self._replica_store = replica_store
        host.tasks.register(CloneReplicaTask, self._run_clone_task)
        host.tasks.register_undo(RemoveCloneFiles, self._remove_clone_files, safe_later=True)

    async def list(self) -> responses.ReplicaList:
        found: list[responses.HeldReplica] = []
        for round in sorted(self._replica_store.rounds(), key=lambda one: one.machine.name.lower()):
            vm, used = round.machine, 0
            for disk in data_disks(vm):
                driver = driver_for(self._pools, disk.pool)
                used += await driver.used_bytes([replica_files.replica_file(vm.id, disk)])
            found.append(
                {
                    "id": vm.id,
                    "name": vm.name,
                    "source": round.node_name,
                    "copied_at": round.at,
                    "used_bytes": used,
                }
            )
        return {"replicas": found}

    async def delete(self, reference: str) -> responses.Deleted:
        id = self.find(reference).machine.id
        await self._replica_store.remove(id)
        return {"deleted": id}

    def plan_delete(self, reference: str, node_name: str) -> Change:
        vm = self.find(reference).machine
        title = f"the data of its replica on {node_name}"
        return Change(losses=[Loss(vm.name, vm.id, "stored_copy", node_name, title)])

    async def clone(self, request: CloneReplica, caller: str) -> Task:
        """Create an independent VM from a replica; this needs no fencing."""
        original = self.find(request.replica).machine
        arguments, name = CloneReplicaTask(id=original.id), name_beside(original.name, request.name)
        self._admission.check_new(name)
        await self._admission.names.check(name)
        holds = [arguments.clone_id]
        return await self._tasks.enqueue(arguments, name, caller=caller, holds=holds)

    async def _run_clone_task(self, task: TaskContext, arguments: CloneReplicaTask) -> None:
        inventory, pools = self._inventory, self._pools
        original = self.find(arguments.id).machine
        async with self._replica_store.open_replica(original) as (original, round):
            alone = {"replicate_seconds": 0, "on_node_loss": "wait", "move": None}
            clone = clone_record(original, task.task.subject, arguments.clone_id)
            clone = clone.model_copy(update=alone)
            await self._admission.projects.check_images(
                clone, original, f"cannot clone {original.name}"
            )
            await self._admission.admit(clone, Purpose.CLONE)
            clone = await self._reservations.adopt(clone)
            await task.record_undo(RemoveCloneFiles(machine=clone))
            await self._replica_store.create_support_files(clone, round)
            for disk, copy in zip(data_disks(original), data_disks(clone), strict=True):
                task.progress(f"copying {disk.name}")
                source = Volume(disk.pool, replica_files.replica_file(original.id, disk))
                await driver_for(pools, disk.pool).copy_disk_from(copy.file, source)
        warning = as_warning(notes_on_clone(original, clone))
        result: responses.ReplicaCloneResult = {
            "id": clone.id,
            "name": clone.name,
            "copied_at": round.at,
            **warning,
        }
        async with (
            task.committing(result) as commit,
            self._admission.claiming(clone, Purpose.CLONE),
        ):
            await commit(inventory.to_record(clone))
            inventory.cache(clone)

    async def _remove_clone_files(self, step: RemoveCloneFiles) -> None:
        if step.machine.id not in self._inventory.vms:
            await self._provisioner.remove_files(step.machine)

    def find(self, reference: str) -> Round:
        """Look up a local replica by the name or id of its VM. Raises VmError."""
        known = {one.machine.id: one for one in self._replica_store.rounds()}
        listing = "novacron replica list --node NODE"
        return find(reference, known, lambda one: one.machine.name, "local replica of", listing)
