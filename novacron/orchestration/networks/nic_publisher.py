"""Keeps the reservations in the cluster state true to this node's VMs.

The node that has a VM maintains its NICs' records, and never takes what another VM holds. A record
is released only on evidence that its NIC is gone: a node that is merely down keeps all of its own.
"""

from __future__ import annotations

import contextlib
import logging
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Final
from weakref import WeakValueDictionary

import trio

from novacron.cluster.members import MEMBERS
from novacron.cluster.state.errors import StateError
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.networks.addresses import why_misfit
from novacron.orchestration.networks.ledger import (
    NetworkChangedError,
    NicLedger,
    TakenError,
    taken_error,
)
from novacron.orchestration.networks.records import NETWORKS, NICS, NicRecord
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.pacing.retry import RetryPolicy
from novacron.tasks.queue import Tasks
from novacron.units import VmId
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Nic, Vm

log = logging.getLogger("novacron.orchestration")

RETRY_SECONDS: Final = 1.0
SETTLE_SECONDS: Final = 3.0
"""How long an operation waits for a release before leaving it to the background."""
CONCURRENT_WRITES: Final = 8


class NicPublisher:
    def __init__(
        self, topology: NetworkTopology, ledger: NicLedger, inventory: Inventory, tasks: Tasks
    ) -> None:
        self._topology = topology
        self._ledger = ledger
        self._inventory = inventory
        self._tasks = tasks
        self.local: dict[str, set[VmId]] = {}
        """The ids of the local VMs by MAC, in lower case."""
        self._holds: Counter[str] = Counter()
        self._promised: dict[str, float] = {}
        """Until when a NIC that is in no VM yet keeps its reservation, by MAC."""
        self._destinations: dict[str, str] = {}
        """The node to which a NIC has migrated, by MAC, until its record says so."""
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        self._waiting: set[str] = set()
        """MACs to look at again when another record changes."""
        self._conflicts: dict[str, str] = {}
        self._removed_nodes: set[str] = set()
        cluster = topology.cluster
        self.controller = Controller(
            "maintain the reservations of NICs",
            self._reconcile,
            keys=self._all_macs,
            watches=[
                cluster.watch(NICS, self._on_record_change),
                cluster.watch(VMS, self._on_catalog_change),
                cluster.watch(NETWORKS, self._on_network_change),
                cluster.watch(MEMBERS, self._on_member_change),
            ],
            after=cluster.wait_synchronized,
            workers=CONCURRENT_WRITES,
            retry=RetryPolicy(delay=RETRY_SECONDS, factor=1),
            expected=(StateError, NetworkChangedError),
        )
        for vm in inventory.vms.values():
            self._on_vm_change(None, vm)
        inventory.observers.append(self._on_vm_change)

    def lock(self, mac: str) -> trio.Lock:
        """Return the lock that orders this node's writes of one record."""
        return self._locks.setdefault(mac, trio.Lock())

    @contextlib.contextmanager
    def holding(self, mac: str) -> Iterator[None]:
        """Leave a record alone while an operation has it ahead of the VM."""
        self._holds[mac] += 1
        try:
            yield
        finally:
            self._holds -= Counter([mac])
            self.controller.enqueue(mac)

    def promise(self, mac: str, seconds: float) -> None:
        """Keep a record for *seconds*, or until a VM has the NIC."""
        self._promised[mac] = trio.current_time() + seconds

    async def release(self, macs: Iterable[str], is_obsolete: Callable[[NicRecord], bool]) -> None:
        """Delete records now if there is a quorum, and otherwise in the background."""
        macs = [mac for mac in macs if mac in self._topology.nics]
        for mac in macs:
            self._promised.pop(mac, None)
        self.controller.enqueue(*macs)
        with trio.move_on_after(SETTLE_SECONDS, shield=True), contextlib.suppress(StateError):
            for mac in macs:
                async with self.lock(mac):
                    await self._ledger.write(
                        mac, lambda old: None if old is None or is_obsolete(old) else old
                    )

    async def settle(self, macs: Iterable[str] | None = None) -> None:
        """Bring records up to date now if there is a quorum; by default all that are due."""
        due = self.controller.pending() if macs is None else set(macs)

        async def settle_remaining() -> None:
            while due:
                mac, is_settled = due.pop(), False
                try:
                    with contextlib.suppress(StateError, NetworkChangedError):
                        is_settled = await self._reconcile(mac) is None
                finally:
                    if not is_settled:
                        self.controller.enqueue(mac)

        if self.controller.is_active:
            with trio.move_on_after(SETTLE_SECONDS):
                async with trio.open_nursery() as nursery:
                    for _ in range(min(len(due), CONCURRENT_WRITES)):
                        nursery.start_soon(settle_remaining)
            self.controller.enqueue(*due)

    def _all_macs(self) -> Iterator[str]:
        self._removed_nodes = set(filter(self._is_removed, self._topology.cluster.view(MEMBERS)))
        yield from (mac for vm in self._inventory.vms.values() for mac in reserved_macs(vm))
        yield from (mac for mac, one in self._topology.nics.items() if self._maintains(one))

    def _is_removed(self, node: str) -> bool:
        member = self._topology.cluster.view(MEMBERS).get(node)
        return member is not None and member.removed and member.by_operator

    def _maintains(self, record: NicRecord) -> bool:
        return record.node == self._topology.own_id or record.node in self._removed_nodes

    def _on_vm_change(self, before: Vm | None, after: Vm | None) -> None:
        if before is not None:
            for mac in {nic.mac.lower() for nic in before.nics}:
                self.local[mac].discard(before.id)
                if not self.local[mac]:
                    del self.local[mac]
            if after is None and before.move is not None and before.move.is_leaving:
                moved = (nic.mac.lower() for nic in before.nics if nic.network)
                self._destinations |= dict.fromkeys(moved, before.move.node)
        if after is not None:
            for mac in {nic.mac.lower() for nic in after.nics}:
                self.local.setdefault(mac, set()).add(after.id)
                self._promised.pop(mac, None)
                self._destinations.pop(mac, None)
        self.controller.enqueue(*reserved_macs(before), *reserved_macs(after))

    def _on_record_change(self, mac: str) -> Iterator[str]:
        yield from self._waiting
        record = self._topology.nics.get(mac)
        if mac in self.local or (record is not None and self._maintains(record)):
            yield mac

    def _on_catalog_change(self, vm_id: VmId) -> Iterator[str]:
        yield from self._waiting
        if vm_id not in self._topology.vms:
            yield from (mac for mac, one in self._topology.nics.items() if one.vm_id == vm_id)

    def _on_network_change(self, name: str) -> Iterator[str]:
        for vm in self._inventory.vms.values():
            if any(nic.network == name for nic in vm.nics):
                yield from reserved_macs(vm)

    def _on_member_change(self, node: str) -> Iterator[str]:
        if not self._is_removed(node):
            self._removed_nodes.discard(node)
        elif node not in self._removed_nodes:
            self._removed_nodes.add(node)
            yield from (mac for mac, one in self._topology.nics.items() if one.node == node)

    async def _reconcile(self, mac: str) -> float | None:
        """Publish or release one record; return a delay while an operation may need it."""
        self._waiting.discard(mac)
        if mac in self._holds:
            return None  # The end of the hold enqueues it.
        async with self.lock(mac):
            if mac in self._holds:
                return None
            record = self._topology.nics.get(mac)
            owners = [self._inventory.vms[id] for id in sorted(self.local.get(mac, ()))]
            owners = [vm for vm in owners if mac in reserved_macs(vm)]
            vm = next((vm for vm in owners if record and record.vm_id == vm.id), None)
            if vm is None and record is not None:
                if not await self._release_if_gone(mac, record):
                    return RETRY_SECONDS
            elif record is None:
                self._promised.pop(mac, None)
                self._destinations.pop(mac, None)
            vm = vm or next(iter(owners), None)
            if vm is None:
                self._conflicts.pop(mac, None)
            elif not vm.is_arriving:
                await self._publish(vm, next(nic for nic in vm.nics if nic.mac.lower() == mac))
            return None

    async def _publish(self, vm: Vm, nic: Nic) -> None:
        mac, wanted = nic.mac.lower(), self._ledger.record_of(vm, nic)
        if self._ledger.is_written(mac, wanted):
            return

        def unless_owned_elsewhere(old: NicRecord | None) -> NicRecord | None:
            if old is None:
                return wanted
            if old.vm_id != vm.id:
                raise taken_error(vm.name, mac, "MAC address", old.vm_name)
            listed = self._topology.vms.get(vm.id)
            listed_here = listed is not None and listed.node == wanted.node
            if old.node != wanted.node and (wanted.generation, listed_here) <= (
                old.generation,
                False,
            ):
                self._waiting.add(mac)
                return old
            return old.model_copy(update=dict(wanted))

        try:
            revision = None
            if nic.network is not None:
                collections = await self._topology.cluster.start()
                network, revision = await collections.read(NETWORKS, nic.network)
                why = why_misfit(nic, network) if network else f"network {nic.network} is missing"
                if why:
                    raise VmConflictError(
                        f"cannot reserve the NIC {mac} of {vm.name}",
                        why=why,
                        remedy="replace the NIC with `novacron vm nic remove` and `add`",
                    )
            try:
                await self._ledger.write(mac, unless_owned_elsewhere, revision)
            except TakenError:
                # A port that another VM has by now must not cost this one its address.
                wanted = wanted.model_copy(update={"publish": ()})
                if not self._ledger.is_written(mac, wanted):
                    await self._ledger.write(mac, unless_owned_elsewhere, revision)
                raise
        except NetworkChangedError:
            raise
        except VmConflictError as exc:
            self._waiting.add(mac)
            if self._conflicts.get(mac) != exc.why:
                log.warning("%s: %s", exc.what, exc.why, extra={"vm": vm.name})
            self._conflicts[mac] = exc.why
        else:
            self._conflicts.pop(mac, None)

    async def _release_if_gone(self, mac: str, record: NicRecord) -> bool:
        """Release a record that no local VM has; return False while an operation may need it."""
        if not self._maintains(record):
            self._destinations.pop(mac, None)
            return True
        id = record.vm_id
        if self._promised.get(mac, 0) > trio.current_time() or any(
            id in task.holds for task in self._tasks.unfinished()
        ):
            return False
        if any(one.id == id for one in self._inventory.unreadable):
            return True
        successor = None
        if (destination := self._destinations.get(mac)) is not None:
            successor = record.model_copy(update={"node": destination})
        elif id not in self._inventory.vms or record.node != self._topology.own_id:
            listed = self._topology.vms.get(id)
            if listed is None:
                listed, _ = await (await self._topology.cluster.start()).read(VMS, id)
            if listed is not None and (
                listed.generation <= record.generation
                or any(nic["mac"].lower() == mac for nic in listed.spec.get("nics", ()))
            ):
                self._waiting.add(mac)
                return True
        await self._ledger.write(mac, lambda old: successor if old == record else old)
        self._promised.pop(mac, None)
        # Another NIC of the VM may have lent this one its address.
        self.controller.enqueue(*reserved_macs(self._inventory.vms.get(id)))
        return True


def reserved_macs(vm: Vm | None) -> list[str]:
    """Return the MACs of a VM's NICs that share a network with others."""
    return [nic.mac.lower() for nic in vm.nics if nic.kind != "user"] if vm else []
