"""Fencing in a cluster: a fail-over VM runs only while this node holds its lease."""

from __future__ import annotations

import contextlib
import logging
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.fence.core import LEASE_SECONDS
from novacron.cluster.state.errors import StateError
from novacron.database.host_records import HostRecords, Put, Remove
from novacron.files.stored import Stored
from novacron.orchestration.fence import MARK_KIND
from novacron.orchestration.fence.engine import RETRY_SECONDS, Failover
from novacron.orchestration.fence.guards import VmGuards
from novacron.orchestration.host.failover_checks import failover_blocker
from novacron.orchestration.host.hooks import FenceVerdict
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.record_size import why_too_large
from novacron.orchestration.vms.replica_status import ReplicationStatus
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.failover")

QUORUM_WAIT_SECONDS: Final = 20.0
"""How long a task waits to learn whether this node owns its VM."""
ENGINE_POLL_SECONDS: Final = 1.0


class _Mark(Stored):
    id: str


def failover_mark_record(id: str) -> Put:
    """Return the database change that marks a VM as open to takeover by other nodes."""
    return Put(MARK_KIND, id, None, _Mark(id=id).model_dump_json())


class ClusterFence:
    """The marks of the VMs that other nodes may take over, and their leases.

    Until the node reaches the cluster state there is no engine, and no marked VM may start.
    """

    def __init__(
        self,
        records: HostRecords,
        inventory: Inventory,
        pools: Pools,
        replication: ReplicationStatus,
        guards: VmGuards,
    ) -> None:
        self.guards = guards
        self._records = records
        self._inventory = inventory
        self._pools = pools
        self._replication = replication
        self.marked: set[VmId] = set()
        """Ids of the VMs that other nodes may take over."""
        self.withdrawn_by: dict[VmId, str] = {}
        """By VM id: the id of the last task that has suspended its fail-over."""
        self.published_holders: dict[VmId, str] = {}
        """By VM id: the node with its replica, by the last spec that this node has published."""
        self.engine: Failover | None = None
        self._connected = trio.Event()
        self.too_large: dict[VmId, str] = {}
        """Why a protected VM's record does not fit the cluster state, by id."""
        for vm in inventory.vms.values():
            self._note_record_size(None, vm)
        inventory.observers += self._note_record_size, self._forget_departed

    def _forget_departed(self, before: Vm | None, vm: Vm | None) -> None:
        if before is not None and vm is None:
            self.withdrawn_by.pop(before.id, None)
            self.published_holders.pop(before.id, None)

    def _note_record_size(self, before: Vm | None, vm: Vm | None) -> None:
        """Track the VMs that an earlier release, an import or a restore stored too large."""
        was_known = before is not None and self.too_large.pop(before.id, "")
        if vm is not None and (why := why_too_large(vm, self._inventory.images)):
            self.too_large[vm.id] = why
            if not was_known:
                log.error("VM cannot fail over: %s", why, extra={"vm": vm.name})

    @property
    def health_problem(self) -> str:
        """Name the VMs that are unprotected until an operator shrinks their records."""
        names = ", ".join(sorted(self._inventory.vms[id].name for id in self.too_large))
        return f"{names} cannot fail over: {next(iter(self.too_large.values()))}" if names else ""

    async def open(self) -> None:
        """Load the fail-over marks. Raises DatabaseError."""
        # Read only the keys: a VM with a corrupt mark may still be running on another node.
        self.marked = {*map(VmId, await self._records.ids(MARK_KIND))}

    def connect(self, engine: Failover) -> None:
        """Attach the fail-over engine once the node has reached the cluster state."""
        self.engine = engine
        self._connected.set()

    async def mark_for_failover(self, id: VmId) -> None:
        await self._records.apply(failover_mark_record(id))
        self.marked.add(id)

    async def unmark_for_failover(self, id: str) -> None:
        await self._records.apply(Remove(MARK_KIND, id))
        self.marked.discard(id)

    def deadline(self, id: VmId, name: str) -> float | None:
        """Return when the VM's lease expires, or None; raise if another node may be running it."""
        if self.engine is not None:
            return self.engine.deadline(id, name)
        if id in self.marked:
            raise VmUnavailableError(
                f"{name} may be running on another node",
                why="this node has not reached a quorum since it started",
                remedy="check the voters with `novacron cluster status`",
            )
        return None

    async def wait_settled(self, id: VmId) -> None:
        """Wait until it is known whether this node owns the VM."""
        if id in self.marked:
            await self._connected.wait()
            while True:
                assert self.engine is not None
                # A restart of the fence replaces the engine.
                with trio.move_on_after(ENGINE_POLL_SECONDS):
                    await self.engine.wait_settled(id)
                    return

    async def extend_lease(self) -> None:
        """Wait until the fail-over VMs may run on for ten minutes without a quorum."""
        if self.marked:
            await self._connected.wait()
        if self.engine is not None:
            await self.engine.extend_lease()

    async def share(self, vm: Vm) -> None:
        """Wait until a fail-over VM's current spec is in the cluster state."""
        if vm.id in self.marked:
            with trio.move_on_after(QUORUM_WAIT_SECONDS):
                await self._connected.wait()
            if self.engine is None:
                self.deadline(vm.id, vm.name)
            else:
                await self.engine.publisher.wait_published(vm.id, vm.name)

    async def publish(self, vm: Vm) -> None:
        """Store the spec of *vm* even during a task, and then confirm the lease."""
        with trio.move_on_after(LEASE_SECONDS):
            while True:
                await self.wait_settled(vm.id)
                if self.engine is None or vm.id not in self.marked:
                    return
                with contextlib.suppress(StateError):
                    if await self.engine.publisher.publish_now(vm.id, vm.name):
                        self.deadline(vm.id, vm.name)
                        return
                await trio.sleep(RETRY_SECONDS)
        raise VmUnavailableError(
            f"cannot change the disks of {vm.name} now",
            why="this node cannot reach a quorum, and another node may take the VM over",
            remedy="check the voters with `novacron cluster status`",
        )

    async def withdraw(self, id: VmId, name: str, task_id: str) -> None:
        """Suspend the VM's fail-over until the task with *task_id* has ended."""
        self.withdrawn_by[id] = task_id
        await self.release(id, name)

    async def release(self, id: VmId, name: str) -> None:
        """Take the VM out of fail-over until it is claimed again. Raises NovaCronError."""
        while id in self.marked:
            with trio.move_on_after(QUORUM_WAIT_SECONDS):
                await self.wait_settled(id)
            self.deadline(id, name)
            assert self.engine is not None
            if not self.engine.is_stopping:
                await self.engine.release_vm(id, name)
                return
            # The task is interrupted like any other, or gets the next engine.
            await trio.sleep(ENGINE_POLL_SECONDS)

    def exposed(self, vm: Vm) -> str:
        """Return why *vm* could not fail over now despite its policy, or an empty string."""
        if vm.on_node_loss != "restart":
            return ""
        if why := failover_blocker(vm, self._inventory.images, self._pools.all()):
            return why
        if why := self.too_large.get(vm.id, ""):
            return why
        if vm.move is not None and vm.move.is_leaving and vm.id not in self.marked:
            return f"a migration has handed the VM over to {vm.move.node_name}"
        holder = self._replication.holder(vm.id) if vm.replicate_seconds else None
        if holder == "":
            return "no other node has a replica of the VM yet"
        if self.engine is None:
            return "this node is not connected to a cluster"
        if why := self.engine.why_unavailable() or self.engine.why_unprotected(vm.id):
            return why
        if holder and holder != self.published_holders.get(vm.id):
            return "the voters have not yet recorded which node has the VM's replica"
        return ""

    def fencing_of(self, vm: Vm) -> FenceVerdict | None:
        return self.guards.fencing_of(vm)

    def is_marked(self, id: VmId) -> bool:
        return id in self.marked

    def doubt(self, id: str) -> str:
        """Return why this node cannot tell whether it still owns the VM, or an empty string."""
        if id not in self.marked or (self.engine is not None and self.engine.has_lease()):
            return ""
        return "waiting for a quorum; until then, another node may be running the VM"

    def replica(self, vm: Vm) -> responses.ReplicaView | None:
        """Return the location and age of the VM's replica, or None if it is not replicated."""
        return self._replication.view(vm)
