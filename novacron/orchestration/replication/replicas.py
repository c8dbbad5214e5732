"""Operations on the replicas that this node holds."""

from __future__ import annotations

from novacron.component import JsonObject
from novacron.orchestration.references import find
from novacron.orchestration.replication.replica_index import Round
from novacron.orchestration.replication.replica_store import ReplicaStore
from novacron.orchestration.requests import CloneReplica
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.tasks.record import TaskArguments, UndoStep
from novacron.orchestration.vms.admission import Admission, Purpose
from novacron.orchestration.vms.clones import copy_of
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.provisioner import Provisioner
from novacron.vm.live.point_in_time import written
from novacron.vm.spec import Vm
from novacron.vm.storage import replica_files
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import Volume


class CloneReplicaTask(TaskArguments):
    KIND = "replica.clone"
    id: str
    """Id of the replicated VM. The clone's name is the task's subject."""


class RemoveCloneFiles(UndoStep):
    KIND = "remove_files"
    machine: Vm
    """The clone, whose id is new."""


class Replicas:
    def __init__(
        self,
        pools: Pools,
        inventory: Inventory,
        tasks: Tasks,
        provisioner: Provisioner,
        admission: Admission,
        replica_store: ReplicaStore,
    ) -> None:
        self._pools = pools
        self._inventory = inventory
        self._tasks = tasks
        self._admission = admission
        self._provisioner = provisioner
        self._replica_store = replica_store
        tasks.register(CloneReplicaTask, self._clone)
        tasks.register_undo(RemoveCloneFiles, self._remove_clone_files, safe_later=True)

    async def list(self) -> JsonObject:
        found = []
        for round in sorted(self._replica_store.rounds(), key=lambda one: one.machine.name.lower()):
            machine, used = round.machine, 0
            for disk in written(machine):
                driver = driver_for(self._pools, disk.pool)
                used += await driver.used_bytes([replica_files.whole_file(machine.id, disk)])
            found.append(
                {
                    "id": machine.id,
                    "name": machine.name,
                    "source": round.node_name,
                    "copied_at": round.at,
                    "used_bytes": used,
                }
            )
        return {"replicas": found}

    async def delete(self, reference: str) -> JsonObject:
        id = self._find(reference).machine.id
        await self._replica_store.remove(id)
        return {"deleted": id}

    async def clone(self, wanted: CloneReplica, caller: str) -> Task:
        """Create an independent VM from a replica; this needs no fencing."""
        arguments = CloneReplicaTask(id=self._find(wanted.replica).machine.id)
        self._admission.check_new(wanted.name)
        await self._admission.names.check(wanted.name)
        return await self._tasks.enqueue(arguments, wanted.name, caller=caller)

    async def _clone(self, task: TaskContext, arguments: CloneReplicaTask) -> None:
        inventory, pools = self._inventory, self._pools
        original = self._find(arguments.id).machine
        async with self._replica_store.held(original) as (original, round):
            alone = {"replicate_seconds": 0, "on_node_loss": "wait", "move": None}
            clone = copy_of(original, task.task.subject).model_copy(update=alone)
            await self._admission.admit(clone, Purpose.CLONE)
            await task.record_undo(RemoveCloneFiles(machine=clone))
            await self._replica_store.make_small_files(clone, round)
            for disk, copy in zip(written(original), written(clone), strict=True):
                task.progress(f"copying {disk.name}")
                source = Volume(disk.pool, replica_files.whole_file(original.id, disk))
                await driver_for(pools, disk.pool).copy_from(copy.file, source)
        result = {"id": clone.id, "name": clone.name, "copied_at": round.at}
        async with self._admission.names.reserving(clone.name, clone.id):
            await task.commit(inventory.to_record(clone), result=result)
            inventory.cache(clone)

    async def _remove_clone_files(self, step: RemoveCloneFiles) -> None:
        if step.machine.id not in self._inventory.machines:
            await self._provisioner.remove_files(step.machine)

    def _find(self, reference: str) -> Round:
        known = {one.machine.id: one for one in self._replica_store.rounds()}
        listing = "novacron replica list --node NODE"
        return find(reference, known, lambda one: one.machine.name, "local replica of", listing)
