"""``pool adopt``: registers a VM of a former cluster on this node, from its record in a shared pool.

The caller has made sure that no host of that cluster can write to the pool.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

import trio

from novacron.orchestration.availability.failover.recovery import failover_spec
from novacron.orchestration.availability.failover.takeovers import Takeovers
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.nodes.vm_catalog.service import VmCatalog
from novacron.orchestration.nodes.vm_catalog.volume_sync import sync_with_volumes
from novacron.orchestration.nodes.vm_lookup import matches_vm
from novacron.orchestration.vms.nic_warnings import as_warning, notes_on_import
from novacron.pacing import clock
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Vm, next_generation

if TYPE_CHECKING:
    from novacron import responses


class AdoptTask(TaskArguments):
    KIND = "vm.adopt"
    TRAITS = Traits(
        title="Adopting {} from its pool",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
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
    pool: str

    @classmethod
    def audit_facts(cls, task: Task) -> dict[str, str]:
        return {"id": task.holds[0]}


class VmAdoption:
    def __init__(
        self,
        host: Host,
        own: Node,
        catalog: VmCatalog,
        takeovers: Takeovers,
        reservations: Reservations,
    ) -> None:
        self._inventory, self._pools, self._tasks = host.inventory, host.pools, host.tasks
        self._admission = host.admission
        self._own, self._catalog = own, catalog
        self._takeovers, self._reservations = takeovers, reservations
        host.tasks.register(AdoptTask, self._adopt)

    async def find(
        self, pool: str, ids: Sequence[str], former_nodes: Collection[str]
    ) -> dict[str, VmRecord]:
        """Return by id the records of those VMs that were last on one of the *former_nodes*."""
        await self._catalog.cluster.refresh()
        found = {}
        for id in ids:
            if id not in self._inventory.vms and id not in self._catalog.view():
                records = await self._catalog.pool_records.read(id, pool)
                if records and records[-1].node in former_nodes:
                    found[id] = records[-1]
        return found

    def describe(self, pool: str, records: dict[str, VmRecord]) -> responses.FormerVms:
        vms: list[responses.FormerVm] = [
            {
                "id": id,
                "name": record.name,
                "former_node": record.node_name,
                "was_running": record.spec.get("wanted") == "running",
                "obstacle": _obstacle(record, pool),
            }
            for id, record in records.items()
        ]
        return {"vms": sorted(vms, key=lambda vm: vm["name"].lower())}

    async def submit(
        self,
        pool: str,
        records: dict[str, VmRecord],
        reference: str,
        caller: str,
        *,
        hosts_are_off: bool,
    ) -> Task:
        """Queue the adoption of the one of *records* that *reference* names."""
        ids = [id for id, one in records.items() if one.name.lower() == reference.lower()]
        ids = ids or [id for id, one in records.items() if matches_vm(reference, id, one.name)]
        remedy = f"list the VMs and their ids with `novacron pool former-vms {pool}`"
        if not ids:
            what = f"pool {pool} has no VM {reference} of a former cluster"
            raise VmNotFoundError(what, remedy=remedy, missing="vm")
        if len(ids) > 1:
            raise VmInvalidError(f"ambiguous VM reference {reference}", remedy=remedy)
        record = records[ids[0]]
        if (others := sorted(record.pool_ids.keys() - {pool})) and not hosts_are_off:
            raise VmConflictError(
                f"cannot adopt {record.name}",
                why=f"it also has disks in pool {others[0]}, to which its former host may still write",
                remedy=f"switch {record.node_name} of the former cluster off, and add --hosts-are-off",
            )
        arguments = AdoptTask(id=ids[0], pool=pool)
        return await self._tasks.enqueue(
            arguments, record.name, caller=caller, holds=ids, resumes=True
        )

    async def _adopt(self, context: TaskContext, arguments: AdoptTask) -> None:
        notes: list[str] = []
        if arguments.id not in self._inventory.vms:
            record, planned, notes = await self._plan(arguments)
            vm = await self._reservations.adopt(planned)
            notes += notes_on_import(planned, vm)
            async with self._admission.claiming(vm, Purpose.IMPORT):
                # From the claim on, a cancellation would leave the VM on no node.
                with trio.CancelScope(shield=True):
                    claimed = await self._claim(record, vm)
                    await self._catalog.pool_records.write(vm.id, vm.pool, claimed)
                    await self._takeovers.register(failover_spec(record, vm), marked=False)
        vm = self._inventory.get(arguments.id)
        result: responses.VmResult = {"id": vm.id, "name": vm.name, **as_warning(notes)}
        await context.commit(result=result)

    async def _plan(self, arguments: AdoptTask) -> tuple[VmRecord, Vm, list[str]]:
        records = await self._catalog.pool_records.read(arguments.id, arguments.pool)
        if not records:
            what = f"pool {arguments.pool} no longer has the VM {arguments.id[:8]}"
            raise VmNotFoundError(what, missing="vm")
        record = records[-1]
        what = f"cannot adopt {record.name}"
        if why := _obstacle(record, arguments.pool):
            raise VmConflictError(what, why=why, remedy="see the runbook san-rescue")
        vm, notes = await sync_with_volumes(self._pools, record.vm())
        generation = next_generation(max(record.generation, vm.current_generation()))
        update = {"wanted": "stopped", "generation": generation, "move": None, "taken": None}
        # The LUN may be an array's replica, on which the guest's time has gone back.
        vm = vm.model_copy(update=update).with_new_generation_id()
        await self._admission.names.check(vm.name, vm.id)
        await self._admission.projects.check(vm, what)
        await self._takeovers.check_storage(failover_spec(record, vm), is_off=True)
        await self._takeovers.check_admission(vm, runs=False)
        return record, vm, notes

    async def _claim(self, record: VmRecord, vm: Vm) -> VmRecord:
        """Enter the VM in the catalog as this node's, unless another node has done that."""
        update = {
            "node": self._own.id,
            "node_name": self._own.name,
            "generation": vm.current_generation(),
            "changed_at": clock.wall(),
            "spec": vm.model_dump(mode="json"),
        }
        claimed = record.model_copy(update=update)

        def claim(old: VmRecord | None) -> VmRecord:
            if old is not None and old.node != self._own.id:
                raise VmConflictError(
                    f"cannot adopt {vm.name}",
                    why=f"{old.node_name} has adopted it meanwhile",
                    remedy="find the VM with `novacron vm list`",
                )
            return claimed.for_shared_state()

        await (await self._catalog.cluster.start()).update(VMS, vm.id, claim)
        return claimed


def _obstacle(record: VmRecord, pool: str) -> str:
    if (name := record.spec.get("pool")) != pool:
        return f"its pool was called {name}, and must have that name here too"
    return record.obstacle
