"""Stops this node from running VMs that moved to another node while it was unavailable.

That happens when a VM is recovered elsewhere or the data directory is restored from a backup. A
newer record from another node blocks the VM at once, but the VM is dropped only on proof: a
takeover record, or that node's confirmation. :mod:`.engine` handles fail-over VMs.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.controller import Controller, report_error
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host import Host
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.vm_catalog.records import (
    TAKEOVERS,
    VMS,
    Takeover,
    VmRecord,
    takeover_key,
)
from novacron.orchestration.nodes.vm_catalog.service import VmCatalog
from novacron.pacing.retry import RetryPolicy
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.failover")

RETRY_SECONDS: Final = 5.0
STATE_WAIT_SECONDS: Final = 20.0
"""After startup, how long a replicated VM waits to learn whether it was recovered."""


class VmOwnership:
    """Detects and drops local VMs that another node now owns.

    *marked* returns the ids of the VMs that the fail-over engine manages. *drop* kills and
    unregisters a VM without touching a shared pool. *shut_out* precedes each start.
    """

    def __init__(
        self,
        host: Host,
        own: Node,
        catalog: VmCatalog,
        query_neighbours: Callable[[], Awaitable[Sequence[Neighbour]]],
        marked: Callable[[], Collection[str]],
        drop: Callable[[VmId], Awaitable[None]],
        shut_out: Callable[[VmId], Awaitable[None]],
    ) -> None:
        self._catalog = catalog
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._query_neighbours = query_neighbours
        self._own_name = own.name
        self._marked = marked
        self._drop = drop
        self._shut_out = shut_out
        self._own = own.id
        self._state_deadline = 0.0
        self._cluster = cluster = catalog.cluster
        self.controller = Controller(
            "drop VMs that other nodes own",
            self._resolve_owner,
            keys=self._suspects,
            watches=[
                self._check_shared_pools_once,
                cluster.watch(VMS, self._id_if_superseded),
                cluster.watch(TAKEOVERS, self._id_if_taken_over),
            ],
            retry=RetryPolicy(delay=RETRY_SECONDS, factor=1),
        )

    def start_grace_period(self) -> None:
        """Start the time for which replicated VMs wait for the cluster state before starting."""
        self._state_deadline = trio.current_time() + STATE_WAIT_SECONDS

    def is_superseded(self, vm: Vm) -> bool:
        """Return whether the cached cluster state shows a newer owner of the VM."""
        return bool(
            self._find_takeover_record(vm)
            or self._record_if_superseding(vm, self._catalog.view().get(vm.id))
        )

    async def confirm(self, id: VmId, *, starting: bool) -> None:
        """Raise VmConflictError if the VM has moved to another node.

        With *starting*, also raise VmError if the pool's record is unreadable. Other operations
        proceed: they cannot write to that pool either, and stopping a VM must remain possible.
        """
        vm = self._inventory.vms.get(id)
        if vm is None or vm.is_migrating:
            return
        if starting and vm.replicate_seconds and self._cluster.is_in_cluster:
            await self._check_replica_unused(vm)
        try:
            node_name = await self.new_owner_name(id)
        except VmError:
            if starting:
                raise
            return
        if node_name:
            self.controller.enqueue(id)
            raise VmConflictError(
                f"{vm.name} is no longer on this node",
                why=f"the VM moved to {node_name} after this node's record was saved",
                remedy=f"wait until this node reaches {node_name} and drops its record; if {node_name} is permanently lost, run: novacron vm recover {vm.name} --on NODE",
            )
        if starting:
            await self._shut_out(id)

    async def _check_replica_unused(self, vm: Vm) -> None:
        """Raise VmConflictError if a peer has recovered the VM from its replica.

        No shared pool records such a recovery, so without a quorum the peers are queried.
        """
        with trio.move_on_at(self._state_deadline):
            await self._cluster.wait_synchronized()
        if self._cluster.is_synchronized or vm.id in self._marked():
            return
        for one in await self._query_neighbours():
            listed = one.vms.get(vm.id) if one.state == "answers" else None
            if listed and listed.get("taken_from") == self._own_name:
                raise VmConflictError(
                    f"{vm.name} is no longer on this node",
                    why=f"the VM was recovered on {one.node.name} from its replica",
                    remedy="restore the quorum; this node then moves its copy to the trash",
                )

    async def new_owner_name(self, id: VmId) -> str:
        """Return the name of the node that a local VM has moved to, if any. Raises VmError."""
        vm = self._inventory.vms.get(id)
        if vm is None or vm.is_migrating:
            return ""
        newer = self._find_takeover_record(vm) or await self._find_newer_record(vm)
        return newer.node_name if newer else ""

    async def has_left(self, id: VmId) -> bool:
        """Return whether another node has a newer record of the VM. Raises StateError.

        Checked before a fail-over claim, which would make that node drop its newer copy.
        """
        collections = self._cluster.started
        if collections is None or (vm := self._inventory.vms.get(id)) is None:
            return False
        # The view may be as old as a restored data directory.
        shared, _ = await collections.read(VMS, id)
        records = [shared] if shared else []
        pool_records = self._catalog.pool_records
        if pool_records.is_pool_shared(vm.pool) and not self._pools.absence_error([vm.pool]):
            with contextlib.suppress(VmError):
                records += await pool_records.read(id, vm.pool)
        return any(self._record_supersedes(record, vm) for record in records)

    def _find_takeover_record(self, vm: Vm) -> Takeover | None:
        found = self._cluster.view(TAKEOVERS).get(takeover_key(self._own, vm.id))
        return found if found and found.generation > vm.current_generation() else None

    def _record_if_superseding(self, vm: Vm, record: VmRecord | None) -> VmRecord | None:
        """Return *record* if it supersedes the local *vm*; always None for a fail-over VM."""
        if record is None or vm.id in self._marked():
            return None
        return record if self._record_supersedes(record, vm) else None

    def _record_supersedes(self, record: VmRecord, vm: Vm) -> bool:
        """Return whether the catalog shows a later generation of this VM on another node."""
        if self._own in (record.node, (record.destination or ("",))[0]) or vm.is_migrating:
            return False
        return record.generation > vm.current_generation()

    async def _find_newer_record(self, vm: Vm) -> VmRecord | None:
        """Return another node's newer record of *vm*, from the catalog or its shared pool."""
        record = self._catalog.view().get(vm.id)
        if self._catalog.pool_records.is_pool_shared(vm.pool) and not self._record_if_superseding(
            vm, record
        ):
            if absent := self._pools.absence_error([vm.pool]):
                raise absent.with_traceback(None)
            await self._catalog.refresh_from_pool(vm.id)
            in_pool = await self._catalog.pool_records.read(vm.id, vm.pool)
            record = in_pool[-1] if in_pool else None
        return self._record_if_superseding(self._inventory.vms.get(vm.id, vm), record)

    async def _check_shared_pools_once(self, controller: Controller) -> None:
        # Not at every reload: this reads a file for each VM.
        for vm in self._inventory.vms.values():
            if self._catalog.pool_records.is_pool_shared(vm.pool):
                controller.enqueue(vm.id)

    def _suspects(self) -> Iterator[str]:
        """Yield the ids of the VMs that the cluster's records give to another node."""
        yield from (id for id, vm in self._inventory.vms.items() if self.is_superseded(vm))
        for key in self._cluster.view(TAKEOVERS):
            yield from self._id_if_taken_over(key)

    def _id_if_superseded(self, id: VmId) -> list[str]:
        """Return *id* if another node has a newer record of this local VM."""
        return [id] if (vm := self._inventory.vms.get(id)) and self.is_superseded(vm) else []

    def _id_if_taken_over(self, key: str) -> list[str]:
        """Return the id of the VM in a takeover notice that is addressed to this node."""
        node, _, id = key.partition("/")
        return [id] if node == self._own else []

    async def _resolve_owner(self, id: VmId) -> float | None:
        """Drop the VM if another node owns it. Return a delay if the owner is still unknown."""
        vm = self._inventory.vms.get(id)
        if vm is not None and self._find_takeover_record(vm):
            await self.drop_vm(id)
        elif vm is not None and not vm.is_migrating:
            try:
                newer = await self._find_newer_record(vm)
            except VmError as exc:
                report_error(exc, f"check the owner of {vm.name}")
                return RETRY_SECONDS
            if newer is not None and not await self._drop_vm_if_peer_confirms(vm, newer):
                return RETRY_SECONDS
        self._acknowledge_takeover(id)
        return None

    async def _drop_vm_if_peer_confirms(self, vm: Vm, newer: VmRecord) -> bool:
        taken = newer.vm().taken
        if taken is not None and taken.node == self._own:
            await self.drop_vm(vm.id)
            return True
        others = [one for one in await self._query_neighbours() if one.state == "answers"]
        if self._inventory.vms.get(vm.id) is not vm:
            return False
        for one in others:
            if one.node.id == newer.node and one.vms.get(vm.id):
                await self.drop_vm(vm.id)
                return True
        if (
            vm.generation == 0
            and newer.missing
            and any(one.node.id == newer.node for one in others)
        ):
            # That node lost the VM to a node of an older release, which has no generations.
            await self._inventory.update(vm.id, generation=newer.generation + 1)
            return True
        return False

    def _acknowledge_takeover(self, id: VmId) -> None:
        """Delete the notice that another node took a VM over, once it no longer applies here."""
        key = takeover_key(self._own, id)
        if seen := self._cluster.view(TAKEOVERS).get(key):
            vm = self._inventory.vms.get(id)
            if vm is None or not self._find_takeover_record(vm):
                self._cluster.publish(TAKEOVERS, key, lambda now: None if now == seen else now)

    async def drop_vm(self, id: VmId) -> None:
        await self._drop(id)
        # Without a record, their rollbacks leave the VM's volumes alone.
        for task in self._tasks.active(id):
            with contextlib.suppress(NovaCronError), trio.move_on_after(RETRY_SECONDS):
                await self._tasks.cancel(task.id)
        if id in self._inventory.vms:
            await self._drop(id)
