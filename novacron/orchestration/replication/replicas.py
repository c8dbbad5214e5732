"""Operations on the replicas that this node holds."""

from __future__ import annotations

from novacron.component import JsonObject
from novacron.orchestration.references import find
from novacron.orchestration.replication import files
from novacron.orchestration.replication.replica_index import Round
from novacron.orchestration.replication.replica_store import ReplicaStore
from novacron.orchestration.requests import CloneReplica
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.vms.clones import copy_of
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.provisioner import Provisioner
from novacron.orchestration.vms.service import Machines
from novacron.vm.live.point_in_time import written
from novacron.vm.spec import Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.pools import Pools


class Replicas:
    def __init__(
        self,
        pools: Pools,
        inventory: Inventory,
        tasks: Tasks,
        provisioner: Provisioner,
        machines: Machines,
        replica_store: ReplicaStore,
    ) -> None:
        self._pools = pools
        self._inventory = inventory
        self._tasks = tasks
        self._machines = machines
        self._replica_store = replica_store
        tasks.handle("replica.clone", self._clone)
        tasks.undo(
            "remove_files",
            lambda machine: provisioner.remove_files(Vm.model_validate(machine)),
            safe_later=True,
        )

    async def list(self) -> JsonObject:
        found = []
        for round in sorted(self._replica_store.rounds(), key=lambda one: one.machine.name.lower()):
            machine, used = round.machine, 0
            for disk in written(machine):
                pool = self._pools.get(disk.pool)
                used += await volumes.used_bytes(pool, [files.whole_file(machine.id, disk)])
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
        """Make a new machine from a replica. No fence is needed: it shares nothing with the old one."""
        arguments = {"id": self._find(wanted.replica).machine.id}
        self._machines.check_new(wanted.name)
        return await self._tasks.submit("replica.clone", wanted.name, arguments, caller=caller)

    async def _clone(self, running: TaskContext) -> None:
        inventory, pools = self._inventory, self._pools
        original = self._find(running.task.arguments["id"]).machine
        async with self._replica_store.held(original) as (original, round):
            alone = {"replicate_seconds": 0, "on_node_loss": "wait", "move": None}
            clone = copy_of(original, running.task.subject).model_copy(update=alone)
            await running.undo_with("remove_files", machine=clone.model_dump(mode="json"))
            await self._replica_store.make_small_files(clone, round)
            for disk, copy in zip(written(original), written(clone), strict=True):
                running.progress(f"copying {disk.name}")
                pool, file = pools.get(disk.pool), files.whole_file(original.id, disk)
                await volumes.flatten(pools, pool, file, pool, copy.file)
        inventory.check_name(clone.name)
        result = {"id": clone.id, "name": clone.name, "copied_at": round.at}
        await running.commit(inventory.to_record(clone), result=result)
        inventory.cache(clone)

    def _find(self, reference: str) -> Round:
        known = {one.machine.id: one for one in self._replica_store.rounds()}
        listing = "novacron replica list --node NODE"
        return find(reference, known, lambda one: one.machine.name, "replica here of", listing)
