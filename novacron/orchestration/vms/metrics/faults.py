"""Fault metrics for this node's VMs, replicas and pools, which alert rules read."""

from __future__ import annotations

import trio

from novacron.errors import NovaCronError
from novacron.observe import Gauge
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.frame.watches import watch_events, whole
from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.vms.metrics.usage import SAMPLE_INTERVAL_SECONDS
from novacron.orchestration.vms.stalled_guests import StalledGuests, failed_disks
from novacron.vm.storage.pool import Space

MIN_UPDATE_INTERVAL_SECONDS = 1.0
STALE_SECONDS = 3 * SAMPLE_INTERVAL_SECONDS

_down = Gauge(
    "novacron_vm_down",
    "1 while a VM that should be running is down, other than by an operator or a task.",
    ("vm",),
)
_disk_failing = Gauge(
    "novacron_vm_disk_failing",
    "1 while a VM waits because a pool has failed its disk requests, other than for lack of space.",
    ("vm", "pool"),
)
_disk_failed = Gauge(
    "novacron_vm_disk_error_timestamp_seconds",
    "When a VM last waited for that reason.",
    ("vm", "pool"),
)
_crashed = Gauge(
    "novacron_vm_crash_timestamp_seconds",
    "When a VM last exited without a clean shutdown.",
    ("vm",),
)
_taken = Gauge(
    "novacron_vm_takeover_timestamp_seconds",
    "When this node took a VM over from a lost node.",
    ("vm",),
)
_taken_from = Gauge(
    "novacron_vm_takeover_peer", "1 for the node from which a VM was taken over.", ("vm", "peer")
)
_unfenced = Gauge(
    "novacron_vm_unfenced",
    "1 while a VM would fail over in a shared directory that has no fence against late writes.",
    ("vm",),
)
_copied = Gauge(
    "novacron_vm_replica_timestamp_seconds",
    "The point in time of a VM's replica; 0 until the first copy is complete.",
    ("vm",),
)
_copied_to = Gauge(
    "novacron_vm_replica_peer", "1 for the node that holds a VM's replica.", ("vm", "peer")
)
_interval = Gauge(
    "novacron_vm_replica_interval_seconds", "Configured replication interval of a VM.", ("vm",)
)
_kvm_lost = Gauge("novacron_kvm_lost", "1 if this host has had KVM, but starts its VMs emulated.")
_size = Gauge("novacron_pool_size_bytes", "Size of a pool's file system.", ("pool",))
_free = Gauge("novacron_pool_free_bytes", "Free space in a pool.", ("pool",))


class FaultMetrics:
    def __init__(self, host: Host, fence: Fence, stalled: StalledGuests) -> None:
        self._stalled = stalled
        self._pools = host.pools
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._power = host.power
        self._hypervisor = host.hypervisor
        self._fence = fence
        self._measured: dict[str, tuple[float, Space]] = {}
        self.controller = Controller(
            "update the metrics of VMs",
            self._update_vm_metrics,
            watches=[
                watch_events(host.events, "vm", whole, gather_seconds=MIN_UPDATE_INTERVAL_SECONDS)
            ],
            resync=SAMPLE_INTERVAL_SECONDS,
        )
        self.pool_controller = Controller(
            "update the metrics of pools",
            self._update_pool_gauges,
            keys=lambda: {*self._measured, *(pool.name for pool in host.pools.all())},
            resync=SAMPLE_INTERVAL_SECONDS,
            workers=UNLIMITED,
            expected=(NovaCronError,),
        )

    def recent_space(self, pool: str) -> Space | None:
        """Return the last measurement of a pool, unless it is stale."""
        found = self._measured.get(pool)
        return found[1] if found and trio.current_time() - found[0] < STALE_SECONDS else None

    async def _update_vm_metrics(self, key: str) -> None:
        self._update_vm_gauges()
        accelerator = self._hypervisor.accelerator
        _kvm_lost.set(int(accelerator is not None and accelerator.lost))

    def _update_vm_gauges(self) -> None:
        for gauge in (_down, _crashed, _taken, _unfenced, _copied, _interval):
            gauge.values.clear()
        for gauge in (_disk_failing, _disk_failed, _taken_from, _copied_to):
            gauge.values.clear()
        busy = self._tasks.all_busy()
        for id, vm in self._inventory.vms.items():
            state = self._power.state(id)
            name, guest = vm.name, state.guest
            # A VM that an operator paused has no reason set.
            halted = guest is None or (guest.state != "running" and guest.why)
            if vm.wanted == "running" and halted and id not in busy:
                _down.set(1, name)
            for disk in failed_disks(vm, guest) if guest else ():
                _disk_failing.set(1, name, disk.pool)
            for pool, failed_at in self._stalled.failed_at.get(id, {}).items():
                _disk_failed.set(failed_at, name, pool)
            if state.crashed_at is not None:
                _crashed.set(state.crashed_at, name)
            # Not one from before a migration: this node would raise the alert anew.
            if vm.taken and vm.taken.at != (vm.earlier_takeover and vm.earlier_takeover.at):
                _taken.set(vm.taken.at, name)
                _taken_from.set(1, name, vm.taken.node_name)
            if self._fence.risks_of(vm):
                _unfenced.set(1, name)
            if replica := self._fence.replica(vm):
                _copied.set(replica["copied_at"] or 0, name)
                _interval.set(vm.replicate_seconds, name)
                if replica["node"]:
                    _copied_to.set(1, name, replica["node"])

    async def _update_pool_gauges(self, name: str) -> None:
        if (pool := next((one for one in self._pools.all() if one.name == name), None)) is None:
            self._measured.pop(name, None)
            for gauge in (_size, _free):
                gauge.values.pop((name,), None)
            return
        space = await self._pools.space(pool)
        self._measured[name] = trio.current_time(), space
        _size.set(space.size_bytes, name)
        _free.set(space.free_bytes, name)
