"""Starts the VMs that should be running when the node starts."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Collection, Sequence

import trio

from novacron.config.schema import OrchestrationSettings
from novacron.database.host_records import Put
from novacron.errors import NovaCronError
from novacron.files.stored import Stored
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.power import VmPower
from novacron.orchestration.host.run_state import restarts_after
from novacron.pacing import stalls
from novacron.tasks.stored_records import load_records
from novacron.units import VmId
from novacron.vm.errors import VmError
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.agent")

POLL_INTERVAL_SECONDS = 0.25


class _HostBoot(Stored):
    id: str
    pending: tuple[str, ...] = ()
    """VMs not yet started in this host boot. The node may restart while they wait for a pool."""


class Autostart:
    """Starts VMs with the node: by ``autostart`` after a host reboot, else by ``restart``."""

    def __init__(self, host: Host, settings: OrchestrationSettings, fence: Fence) -> None:
        self._inventory = host.inventory
        self._hypervisor = host.hypervisor
        self._pools = host.pools
        self._power = host.power
        self._tasks = host.tasks
        self._records = host.records
        self._settings = settings
        self._fence = fence
        self._boot_id = ""
        self._pending: set[str] = set()
        self._always: set[str] = set()
        """The pending VMs that start even though they were stopped."""

    async def plan(self) -> Sequence[Vm]:
        """Return the VMs to start with the node. Call before tasks run."""
        self._boot_id = await trio.to_thread.run_sync(self._hypervisor.processes.boot_id)
        boots, _ = await load_records(self._records, "host_boot", _HostBoot, "boot")
        rebooted = not boots or boots[0].id != self._boot_id
        self._pools.is_first_run_since_boot = rebooted and bool(boots)
        left_over = set() if rebooted else set(boots[0].pending)
        owed = self._power.owed_starts.ids
        for vm in list(self._inventory.vms.values()):
            if self._power.state(vm.id).has_qemu:
                continue
            with contained("decide whether to start a VM", vm.name):
                # An interrupted task may stop, migrate or delete it: then the task's result counts.
                busy = bool(self._tasks.busy(vm.id))
                if rebooted and vm.autostart == "always" and not busy:
                    self._always.add(vm.id)
                    self._pending.add(vm.id)
                elif vm.wanted != "running":
                    continue
                elif (
                    vm.id in owed
                    or vm.id in left_over
                    or await self._should_restart_vm(vm, rebooted=rebooted)
                ):
                    self._pending.add(vm.id)
                elif not busy:
                    await self._inventory.update(vm.id, wanted="stopped")
        if rebooted or self._pending != left_over:
            await self._save_pending_vms()
        return [vm for vm in self._inventory.vms.values() if vm.id in self._pending]

    async def _should_restart_vm(self, vm: Vm, *, rebooted: bool) -> bool:
        if rebooted:
            return vm.autostart != "never"
        return restarts_after(vm, clean=await self._hypervisor.exit_status(vm.id) == "exit 0")

    async def _save_pending_vms(self) -> None:
        boot = _HostBoot(id=self._boot_id, pending=tuple(sorted(self._pending)))
        with contained("save the list of VMs pending autostart"):
            await self._records.apply(Put("host_boot", "host", None, boot.model_dump_json()))

    async def defer(self, ids: Collection[str]) -> None:
        """Have the node's next start bring these VMs back, even if the host has not rebooted."""
        self._pending.update(ids)
        await self._save_pending_vms()

    async def start_all(self, vms: Sequence[Vm], *, again: bool = False) -> None:
        """Start *vms* a few at a time, each once its ``after`` dependencies are ready.

        *again*: also those that have run since the node started.
        """
        if not vms:
            return
        log.info("starting %d VMs", len(vms))
        ready = {vm.id: trio.Event() for vm in vms}
        slots = trio.CapacityLimiter(self._settings.parallel_starts)

        async def autostart_vm(vm: Vm) -> None:
            with contained("autostart a VM", vm.name):
                await self._start_after_dependencies(vm, ready, slots, again=again)
            self._always.discard(vm.id)
            if not self._power.state(vm.id).is_held:
                self._pending.discard(vm.id)
            await self._save_pending_vms()
            with contained("check whether a VM is ready", vm.name):
                await self._wait_until_vm_ready(vm)
            ready[vm.id].set()

        async with trio.open_nursery() as nursery:
            for vm in vms:
                nursery.start_soon(autostart_vm, vm)

    async def _start_after_dependencies(
        self, vm: Vm, ready: dict[VmId, trio.Event], slots: trio.CapacityLimiter, *, again: bool
    ) -> None:
        await self._fence.wait_settled(vm.id)
        if vm.id in self._always and vm.wanted != "running" and not self._tasks.active(vm.id):
            # Before any wait, so that `vm stop` can cancel the start.
            await self._inventory.update(vm.id, wanted="running")
        await self._wait_for_dependencies(vm, ready)
        try:
            with self._power.retrying_start(vm.id, always=vm.id in self._power.owed_starts.ids):
                await self._power.start_when_possible(vm.id, slots, again)
        except NovaCronError as exc:
            self._power.report_failed_start(vm.id, f"autostart failed: {exc}")
            raise

    async def _wait_for_dependencies(self, vm: Vm, ready: dict[VmId, trio.Event]) -> None:
        """Wait until the VMs in ``vm.after`` are ready; a timeout ends a cycle or a stuck wait."""
        others = [one for one in self._inventory.vms.values() if one.name in vm.after]
        with stalls.move_on_after(self._settings.ready_timeout) as scope:
            for other in others:
                if self._power.keeps_order_across_nodes(vm):
                    # Its start waits for them, but would take this one for a VM that stays off.
                    while self._is_about_to_be_wanted(other.id):  # noqa: ASYNC110 - no event
                        await trio.sleep(POLL_INTERVAL_SECONDS)
                elif other.id in ready and other.id != vm.id:
                    await ready[other.id].wait()
        if scope.cancelled_caught:
            log.warning(
                "starting VM although its dependencies are not ready after %g s",
                self._settings.ready_timeout,
                extra={"vm": vm.name, "after": [other.name for other in others]},
            )

    def _is_about_to_be_wanted(self, id: VmId) -> bool:
        vm = self._inventory.vms.get(id)
        return id in self._always and vm is not None and vm.wanted != "running"

    async def _wait_until_vm_ready(self, vm: Vm) -> None:
        guest = self._power.state(vm.id).guest
        if guest is None or vm.ready == "started":
            return
        with stalls.move_on_after(self._settings.ready_timeout):
            while True:
                if guest.ended.is_set() or await is_guest_ready(vm, guest, self._power):
                    return
                await trio.sleep(POLL_INTERVAL_SECONDS)


async def is_guest_ready(vm: Vm, guest: Guest, power: VmPower) -> bool:
    if vm.ready == "agent":
        return await guest.agent.ping()
    with contextlib.suppress(VmError, OSError):
        stream = await power.connect_port(vm, guest, int(vm.ready.removeprefix("tcp:")))
        await stream.aclose()
        return True
    return False
