"""Constructs the services for this node's VMs, and adopts those that run."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.files.disk_reserve import DiskReserve
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import (
    WHOLE,
    BackgroundWork,
    Controller,
    Loop,
    loop_pass,
    report_error,
)
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.vms.agent import Agent
from novacron.orchestration.vms.capacity import HostCapacity
from novacron.orchestration.vms.disk_guard import DiskGuard
from novacron.orchestration.vms.disk_probes import DiskProbes
from novacron.orchestration.vms.guest_access import GuestAccess
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.power_commands import VmPowerCommands
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.orchestration.vms.replica_index import ReplicaIndex
from novacron.orchestration.vms.replica_status import ReplicationStatus
from novacron.orchestration.vms.service import VmService
from novacron.orchestration.vms.stalled_guests import StalledGuests
from novacron.orchestration.vms.trash.store import TrashStore
from novacron.vm.errors import VmError
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pool_monitor import monitor_pools
from novacron.vm.storage.pools import pools_of

SETTLE_SECONDS: Final = 0.5
"""How long the boot waits for the state of pools and VMs. A hung mount or QEMU must not delay READY."""


class VmServices(FeatureServices):
    """*nursery* lasts as long as the host; *warn* shows notices in the node's status."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        nursery: trio.Nursery,
        warn: Callable[[Iterable[str]], None],
        wait_open: Callable[[], Awaitable[None]],
        reserve: DiskReserve,
        audit_task_ends: Callable[[str], Awaitable[None]],
    ) -> None:
        self._host = host
        self._view = context.view
        self._nursery = nursery
        self._warn = warn
        self._wait_open = wait_open
        fence, reservations = Fence(context.hooks), Reservations(context.hooks)
        self.trash_store = TrashStore(host, context.settings.trash_retention)
        # Here, because images and the fence read them also while replication is down.
        self.replica_index = ReplicaIndex(host.records)
        self.replica_status = ReplicationStatus(host.records)
        self.provisioner = VmProvisioner(host, self.trash_store, reservations)
        self.overlays = Overlays(host, fence)
        self.disk_guard = DiskGuard(host, reserve)
        context.hooks.is_disk_full.provide(lambda: reserve.is_full)
        self.stalled_guests = StalledGuests(host, context.hooks)
        self.disk_probes = DiskProbes(host)
        self.commands = VmPowerCommands(host, self.overlays, self.disk_guard, self.stalled_guests)
        self.access = GuestAccess(host)
        self.vms = VmService(host, context, self.provisioner, self.commands)
        self.capacity = HostCapacity(host)
        self.agent = Agent(host, context.settings, fence, self.disk_guard, self.stalled_guests)
        self._task_ends = Controller("audit the ends of tasks", audit_task_ends)
        host.tasks.on_end_notice = lambda: self._task_ends.enqueue(WHOLE)
        self._is_taking_over = False
        self._settled = trio.Event()
        self._pools_prepared = host.power.state_saver.pools_prepared

    async def open(self) -> None:
        await self.trash_store.open()
        await self.replica_index.open()
        await self.replica_status.open()
        unreadable = (*self.trash_store.unreadable, *self.replica_index.unreadable)
        self._warn(record.notice for record in unreadable)
        if not self._is_taking_over:
            self._is_taking_over = True
            self._nursery.start_soon(self._take_over)
        await self._settled.wait()

    async def _take_over(self) -> None:
        """Adopt the running VMs and prepare the pools, then start the tasks at READY."""
        await self._host.power.adopt_running(self._nursery)
        await self._nursery.start(self._prepare_pools)
        with trio.move_on_after(SETTLE_SECONDS):
            await self._pools_prepared.wait()
            # Until its monitor has answered, a VM that runs would be listed as starting.
            for guest in self._host.power.all_guests():
                await guest.wait_connected(math.inf)
        self._settled.set()
        await self._wait_open()
        await self.agent.start(self._nursery)

    async def _prepare_pools(self, task_status: trio.TaskStatus[None]) -> None:
        pools = self._host.pools
        self._warn(map(str, await pools.prepare(task_status)))
        self._pools_prepared.set()
        for name, error in pools.unusable_at_start.items():
            self._nursery.start_soon(self._clear_pool_warning, name, str(error))

    async def _clear_pool_warning(self, pool: str, warning: str) -> None:
        with contained("wait for a pool"):
            await self._host.pools.wait_usable(pool)
            self._view.withdraw_warning(warning)

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            Loop("monitor the storage pools", self._monitor_pools),
            self.disk_guard.controller,
            self.agent.space_controller,
            self.stalled_guests.controller,
            self.disk_probes.controller,
            self.agent.log_controller,
            self.overlays.controller,
            self.vms.growth.controller,
            self.vms.ejections.controller,
            self.vms.password_expiry.controller,
            self.vms.scheduling.controller,
            self._task_ends,
            Loop("probe QEMU", self._probe_qemu),
            Loop("arm the host's watchdog", self._host.hypervisor.watchdog.run),
        )

    async def _monitor_pools(self) -> None:
        await self._pools_prepared.wait()
        await monitor_pools(self._host.pools, self._notify_vms_of_pool_change, _report_poll)

    def _notify_vms_of_pool_change(self, pool: Pool) -> None:
        inventory = self._host.inventory
        for vm in inventory.vms.values():
            if pool.name in pools_of(vm, inventory.images):
                self._host.events.publish("vm", vm.id, vm.name)

    async def _probe_qemu(self) -> None:
        # A node without QEMU is healthy; VM requests report the error.
        with contained("probe QEMU"), contextlib.suppress(NovaCronError):
            accelerator = (await self._host.hypervisor.probe_host()).accelerator
            if accelerator.lost:
                self._warn([_describe_lost_kvm(accelerator.why)])


def _describe_lost_kvm(why: str) -> str:
    return (
        f"this host has lost KVM, so its VMs start emulated and slow: {why}. Follow "
        "`novacron doctor` and restart the node, or set vm.accelerator to tcg"
    )


def _report_poll(absence: VmError | None) -> None:
    with loop_pass():
        if absence is not None:
            report_error(absence)
