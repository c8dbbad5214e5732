"""Chooses other nodes for the VMs that arrive on a full or faulty holder, and moves the VMs."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.baseline import describe_lack
from novacron.orchestration.scheduler.candidates import (
    build_fleet,
    demands_of,
    host_of,
    host_of_neighbour,
    need_to_recover,
)
from novacron.placement.hosts import CPUS, MEMORY, Need, disk
from novacron.record import Record
from novacron.tasks.queue import Tasks
from novacron.tasks.record import check_done
from novacron.units import VmId
from novacron.vm.spec import Vm


class Staying(Record):
    """A VM that is about to start on its copy's holder."""

    name: str
    node: str
    memory_bytes: int
    cpus: int


class Overflow:
    def __init__(self, tasks: Tasks, nodes: NodeServices, source: MigrationSource) -> None:
        self._tasks, self._nodes, self._source = tasks, nodes, source

    async def place(
        self, crowded: Sequence[Vm], hit: Sequence[Vm], staying: Sequence[Staying]
    ) -> dict[VmId, Node]:
        """Return a node for each VM that fits on one beside *staying*, by the VM's id.

        Those *hit* by a fault could start on their holders. So they get only the room that the
        *crowded* leave, and only on a node without such a fault.
        """
        neighbours, own = await self._nodes.neighbours.query_all(), await self._nodes.own.status()
        hosts = [host_of(own, self._nodes.local_vms.list()), *map(host_of_neighbour, neighbours)]
        # Each node is filled up, which leaves the largest gaps for the next VMs.
        fleet = await build_fleet(hosts, 1.0)
        for one in staying:
            if any(host.id == one.node for host in hosts):
                need = Need(one.name, {CPUS: one.cpus, MEMORY: one.memory_bytes})
                fleet.add_vm(need, fleet.host_index(one.node))
        found, could_stay = {}, {vm.id for vm in hit}
        for vm in sorted((*crowded, *hit), key=lambda vm: (vm.id in could_stay, -vm.memory_bytes)):
            need = need_to_recover(vm, own, runs=True)
            if vm.id in could_stay:
                need = need._replace(demands=demands_of(vm), tolerated=frozenset())
            pools = {disk(pool): 0.0 for pool in {vm.pool, *(one.pool for one in vm.disks)}}
            need = need._replace(amounts={**need.amounts, **pools}, data={})
            if (best := fleet.decide(need).best_host) is not None:
                fleet.add_vm(need, fleet.host_index(best.id))
                found[vm.id] = Node(best.id, best.name)
        return found

    def notes_on_boot(self, vm: Vm, node: Node) -> list[str]:
        """Return which CPU flags *vm* lacks on the *node* that :meth:`place` has chosen."""
        hosts = (
            self._nodes.own.last_status,
            *(one.host for one in self._nodes.neighbours.cached()),
        )
        host = next((one for one in hosts if one and one.id == node.id), None)
        return [f"on {node.name} {lack}" for lack in describe_lack(host, vm)]

    async def move(self, vm: Vm, node: str) -> None:
        """Migrate a stopped VM, which copies only its local disks. Raises NovaCronError."""
        task = await self._source.migrate(MigrateVm(vm=vm.id, to=node), "site")
        check_done(await self._tasks.wait_ended(task.id))
