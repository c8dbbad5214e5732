"""Has the launcher guard the QEMUs of fail-over VMs in shared directories, and says what fences each."""

from __future__ import annotations

import contextlib
from typing import Final
from weakref import WeakKeyDictionary, WeakSet

from novacron.errors import NovaCronError
from novacron.orchestration.frame.controller import UNLIMITED, WHOLE, Controller
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import guard_of, shared_directories
from novacron.orchestration.host.hooks import FenceVerdict
from novacron.orchestration.host.write_fences import (
    HOST_REPORTS,
    WriteFences,
    reset_wait_seconds,
    unfenced,
)
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.qemu.guards import Guard
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm, WriteFence
from novacron.vm.storage import killed_writers
from novacron.vm.storage.drivers import driver_for

POLL_SECONDS: Final = 2.5
"""The releases of other nodes and the state of the watchdog raise no event here."""
GATHER_SECONDS: Final = 0.1


class _Cover(Record):
    """What the launcher has confirmed of one QEMU."""

    guard: Guard
    is_guarded: bool
    host_seconds: float
    """The timeout of the host's watchdog at that time."""
    watchdog_seconds: float


class VmGuards:
    def __init__(self, host: Host, context: NodeContext) -> None:
        self._events = host.events
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._tasks = host.tasks
        self._hypervisor = host.hypervisor
        self._peers = context.peers
        self.fences = WriteFences(context)
        self._covers: WeakKeyDictionary[Guest, _Cover] = WeakKeyDictionary()
        self._adopted: WeakSet[Guest] = WeakSet(host.power.all_guests())
        self._shown: dict[VmId, FenceVerdict] = {}
        self.controller = Controller(
            "guard VMs in shared directories",
            self._reconcile,
            watches=[
                watch_events(host.events, "vm", gather_seconds=GATHER_SECONDS),
                context.cluster.watch(HOST_REPORTS, self._keys_after_report),
            ],
            resync=POLL_SECONDS,
        )
        self.barrier_controller = Controller(
            "wait for the writes of a killed qemu-img",
            self._wait_for_killed_writer,
            keys=lambda: killed_writers.vm_ids & host.inventory.vms.keys(),
            resync=POLL_SECONDS,
            workers=UNLIMITED,
            expected=(NovaCronError,),
        )

    def _keys_after_report(self, node: str) -> list[str]:
        """A fence that this node shows protects nothing until the spec is published."""
        self.fences.forget()
        return [WHOLE]

    async def _wait_for_killed_writer(self, id: VmId) -> None:
        if (vm := self._inventory.vms.get(id)) is None or self._tasks.busy(id):
            return
        names = [pool.name for pool in shared_directories(self._pools, vm)]
        await self._pools.require_present(names)
        for name in names:
            await driver_for(self._pools, name).host_fence().wait_for_own_writes(id)
        if not self._tasks.busy(id):
            killed_writers.vm_ids.discard(id)

    async def _reconcile(self, key: VmId) -> None:
        """Guard what has no guard, such as a QEMU of an earlier release, and announce changes."""
        ids = [*self._inventory.vms.keys() | self._shown.keys()] if key == WHOLE else [key]
        for id in ids:
            vm, guest = self._inventory.vms.get(id), self._power.state(id).guest
            # A QEMU whose VM has left, or has given up fail-over, keeps the guard that it has.
            if vm and guest and (guard := guard_of(self._pools, vm)) is not None:
                await self._guard(guest, guard)
            self._announce(id)

    def _announce(self, id: VmId) -> None:
        before, vm = self._shown.pop(id, None), self._inventory.vms.get(id)
        if vm is not None and (fencing := self.fencing_of(vm)) is not None:
            self._shown[id] = fencing
            # The spec of an adopted QEMU may have been published before it had its guard.
            is_news = before is not None or self._power.state(id).guest in self._adopted
            if is_news and before != fencing:
                # It makes the engine publish the spec, and other nodes list the VM anew.
                self._events.publish("vm", id, vm.name, fence=fencing.kind)

    async def _guard(self, guest: Guest, guard: Guard) -> None:
        host_seconds, known = self._hypervisor.host_watchdog.seconds, self._covers.get(guest)
        if known and known[:3] == (guard, True, host_seconds):
            return
        cover = _Cover(guard, False, host_seconds, 0.0)
        with contextlib.suppress(NovaCronError):
            if await self._hypervisor.set_guard(guest.id, guard):
                seconds = await self._hypervisor.watchdog_seconds(guest.id)
                cover = _Cover(guard, True, host_seconds, seconds)
        self._covers[guest] = cover

    def _cover_of(self, vm: Vm) -> tuple[bool, float]:
        """Return whether the VM's QEMU is guarded, and the timeout of the watchdog that covers it."""
        guest = self._power.state(vm.id).guest
        if guest is not None and (cover := self._covers.get(guest)) is not None:
            return cover.is_guarded, cover.watchdog_seconds
        if guest in self._adopted:
            return False, 0.0
        # A QEMU that this run of the node launches is guarded from its start.
        return True, self._hypervisor.host_watchdog.seconds

    def promise(self, vm: Vm) -> WriteFence | None:
        """Return what the node that takes *vm* over must wait for, if anything ends its writes."""
        pools = shared_directories(self._pools, vm)
        is_guarded, watchdog_seconds = self._cover_of(vm)
        if not pools or not is_guarded or vm.id in killed_writers.vm_ids:
            return None
        fences = {pool.name: self.fences.of_pool(pool) for pool in pools}
        locks = [name for name, one in fences.items() if one.kind == "locks"]
        locks = locks if _has_locks(vm, set(fences)) else []
        # Also beside locks: those end with a QEMU that crashes while its write is queued.
        seconds = 0.0 if self.fences.older_node() else watchdog_seconds
        return WriteFence(locks=tuple(locks), reset_seconds=seconds) if locks or seconds else None

    def fencing_of(self, vm: Vm) -> FenceVerdict | None:
        """Return the weakest fence among the pools of *vm*; None if it does not fail over in place."""
        if vm.on_node_loss != "restart" or vm.replicate_seconds or not self._peers.all_nodes():
            return None
        if not (pools := shared_directories(self._pools, vm)):
            is_shared = any(one.shared and one.name == vm.pool for one in self._pools.all())
            return FenceVerdict("storage") if is_shared else None
        if vm.wanted != "running" and not self._power.state(vm.id).has_qemu:
            vm = vm.model_copy(update={"taken": None})  # Its next start takes the locks.
        promise = self.promise(vm) or WriteFence()
        fences = {pool.name: self.fences.of_pool(pool) for pool in pools}
        waits = [fences[name].seconds for name in promise.locks]
        seconds = max([*waits, reset_wait_seconds(promise.reset_seconds)])
        if (name := next((one for one in fences if one not in promise.locks), None)) is None:
            return FenceVerdict("locks", seconds)
        if promise.reset_seconds:
            return FenceVerdict("watchdog", seconds)
        if fences[name].kind == "none":
            return fences[name]
        if vm.id in killed_writers.vm_ids:
            why = f"a task on {vm.name} was interrupted, and its last writes may still be queued"
            return unfenced(name, why, "restore this host's connection to the pool")
        if fences[name].kind == "locks" and not _has_locks(vm, set(fences)):
            why = f"{vm.name} has failed over without its locks, and does not have them back yet"
            return unfenced(name, why, "wait until the former host's NFS lease has ended")
        why = f"the QEMU of {vm.name} was started before the fence could cover it"
        return unfenced(name, why, f"migrate or restart {vm.name}")


def _has_locks(vm: Vm, pools: set[str]) -> bool:
    """Return whether the VM's QEMU holds the locks of its files, or will from its start."""
    if vm.taken is None or vm.taken.locks:
        return True
    return (
        vm.has_late_writes and vm.taken.awaited is not None and pools <= {*vm.taken.awaited.locks}
    )
