"""Starts VMs (:meth:`Hypervisor.start` launches QEMU) and finds running ones.

Its caller, ``VmPower`` in :mod:`novacron.orchestration.host.power`, checks capacity and supervises.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import trio

from novacron.config.schema import VmSettings
from novacron.data_directory import DataDirectory
from novacron.durable import write_atomically
from novacron.files.hung_mounts import run_or_abandon
from novacron.pacing.timeouts import hang_timeout
from novacron.record import Record
from novacron.system import presence
from novacron.system.guest_ram import GuestRam
from novacron.vm import companions, device_volumes
from novacron.vm.devices import registry, tap_records
from novacron.vm.devices.device import LaunchContext
from novacron.vm.devices.nic import nic_of, nics_of, user_netdev_id
from novacron.vm.errors import VmConflictError, VmError, VmUnavailableError
from novacron.vm.networks.bridges import Bridges
from novacron.vm.networks.driver import PortOpener, TapSources
from novacron.vm.networks.drivers import with_live_settings
from novacron.vm.passthrough.allocator import PciAllocator
from novacron.vm.pool_access import PoolAccess, fencing_drivers
from novacron.vm.qemu import (
    address_space,
    allowances,
    command_line,
    error_log,
    io_threads,
    later_aio,
    launch_attempts,
    loopback_guard,
    ram,
    run_records,
)
from novacron.vm.qemu.accelerator import Accelerator, choose
from novacron.vm.qemu.aio_probe import AioProbe
from novacron.vm.qemu.command_line import Invocation
from novacron.vm.qemu.cpu_probe import CpuProbe
from novacron.vm.qemu.disk_io import DiskIo
from novacron.vm.qemu.guards import Guard
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.host_watchdog import HostWatchdog, WatchdogDevice
from novacron.vm.qemu.installation import Qemu, QemuLocator
from novacron.vm.qemu.launch_attempts import Deadline
from novacron.vm.qemu.launcher import Launch, Launcher
from novacron.vm.qemu.memory_limit import MemoryLimit
from novacron.vm.qemu.passed_devices import InheritedDevices
from novacron.vm.qemu.processes import Process, Processes
from novacron.vm.qemu.ram_padding import incoming_is_padded
from novacron.vm.qemu.run_directory import HARDWARE_FILE, START_MARKER, prepare_run_directory
from novacron.vm.qemu.scheduling import VmScheduling
from novacron.vm.spec import Disk, Hardware, Image, Nic, Vm
from novacron.vm.storage.direct_support import why_not_direct
from novacron.vm.storage.driver import BackingFile
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import directory_of

log = logging.getLogger("novacron.vm")

# how long a new QEMU may make no progress before it responds
START_TIMEOUT_SECONDS = hang_timeout(30.0)
OLDER_LAUNCHER_MAX_DESCRIPTORS = 15  # what one below version 4 passes to QEMU
CPUINFO_PATH = "/proc/cpuinfo"


class Capabilities(Record):
    """This host's QEMU and accelerator."""

    qemu: Qemu
    accelerator: Accelerator


class Hypervisor:
    """Launches and finds the QEMU processes of this host. Holds no policy."""

    def __init__(
        self,
        settings: VmSettings,
        data: DataDirectory,
        pools: Pools,
        processes: Processes,
        on_change: Callable[[Guest], None],
        ports: PortOpener | None = None,
    ) -> None:
        self._settings = settings
        # At its limit, a VM swaps its RAM out for its own page cache, however empty the host is.
        # Where overcommit needs the swap, disks bypass that cache instead.
        self._lets_vms_swap = settings.memory_overcommit > 1
        self._pools = pools
        self._on_change = on_change
        self.processes = processes
        self._qemu_locator = QemuLocator(settings.qemu, processes)
        self._launcher = Launcher(settings, data, processes)
        self._run_root = self._launcher.run_root
        self._bridges = Bridges(settings)
        self.ports = ports
        self.accelerator: Accelerator | None = None  # set by capabilities()
        self._probe_lock, self._record_lock = trio.Lock(), trio.Lock()
        self.last_qemu: Qemu | None = None  # the latest result of capabilities()
        self.qemu_missing = False
        """Whether the latest :meth:`capabilities` call found no usable QEMU."""
        self.pool_access = PoolAccess(pools, self.grant_access)
        self.cpu = CpuProbe(self._launcher)
        self.pci = PciAllocator(settings.pci_devices, self._launcher)
        self.scheduling = VmScheduling(self._launcher)
        self._aio = AioProbe(self._launcher, pools)
        self.watchdog = WatchdogDevice(settings.watchdog, self._launcher)

    async def capabilities(self) -> Capabilities:
        """Return this host's QEMU and accelerator. Raises VmUnavailableError without a usable QEMU."""
        try:
            qemu = await self._qemu_locator.get()
        except VmUnavailableError:
            self.last_qemu, self.qemu_missing = None, True
            raise
        self.last_qemu, self.qemu_missing = qemu, False
        async with self._probe_lock:
            if self.accelerator is None:
                self.accelerator = await choose(
                    self._settings.accelerator, self._launcher, self._run_root.parent / "kvm-worked"
                )
        return Capabilities(qemu, self.accelerator)

    async def check_addressable(self, vm: Vm) -> None:
        """Raise VmCapacityError if this host's CPU cannot address the maximum memory of *vm*."""
        if vm.has_memory_slots and (await self.capabilities()).accelerator.name == "kvm":
            address_space.check_host(vm, await trio.Path(CPUINFO_PATH).read_text())

    async def qemu(self) -> Qemu:
        """Return the installed QEMU without contacting the launcher. Raises VmUnavailableError."""
        return await self._qemu_locator.get()

    async def probe_host(self) -> Capabilities:
        """Return :meth:`capabilities` after probing KVM's CPU features. VM starts skip this."""
        capabilities = await self.capabilities()
        await self.cpu.probe_host(capabilities.qemu, capabilities.accelerator.name)
        return capabilities

    async def cpu_models(self) -> Sequence[str]:
        """Return the names of QEMU's CPU models. Raises VmUnavailableError."""
        return await self._qemu_locator.cpu_models()

    @property
    def pools(self) -> Pools:
        return self._pools

    @property
    def launcher(self) -> Launcher:
        return self._launcher

    @property
    def host_watchdog(self) -> HostWatchdog:
        return self.watchdog.state

    @property
    def accelerator_name(self) -> str:
        """The accelerator in use, kvm or tcg; empty until probed."""
        return self.accelerator.name if self.accelerator else ""

    def directory(self, id: str) -> Path:
        """Return the VM's run directory, which holds its sockets and console log."""
        return self._run_root / id

    async def remove_directory(self, id: str) -> None:
        """Delete the run directory of a VM that has left this host, and the records of its QEMU."""
        await trio.to_thread.run_sync(run_records.remove, self.directory(id))
        await trio.to_thread.run_sync(shutil.rmtree, self.directory(id), True)

    async def start(
        self,
        vm: Vm,
        images: Mapping[str, Image],
        *,
        incoming: bool = False,
        paused: bool = False,
        disks_only: bool = False,
        deadline: Deadline | None = None,
        guard: Guard | None = None,
        secret_seed: bytes = b"",
    ) -> Guest:
        """Launch QEMU for a VM: running, *paused*, or waiting for an *incoming* migration.

        *images* are those that the spec refers to, by id.
        Unless *disks_only*, it fences other nodes in its pools. Call ``disk_setup.finish_start`` next.
        *guard* holds from QEMU's first instruction, wherever :meth:`set_guard` would accept it.

        Raises:
          VmConflictError: the VM is running, or its QEMU has yet to end; nothing was changed.
          VmUnavailableError: QEMU is missing or failed to start.
          VmUnresponsiveError: the launch timed out.
          VmCapacityError: other VMs have the PCI devices.
        """
        if not incoming:
            vm = vm.model_copy(update={"portable_nics": True})
        async with self.pci.allocating(vm) as devices:
            capabilities = await self.capabilities()
            qemu, accelerator = capabilities.qemu, capabilities.accelerator.name
            if not incoming or disks_only:
                vm = vm.without_plugged()
                size = command_line.memory_bytes(vm, accelerator, qemu.version)
                vm = vm.model_copy(update={"address_bits": address_space.bits_at_boot(vm, size)})
            context = LaunchContext(
                qemu.version,
                accelerator,
                self._pools,
                images,
                disks_only=disks_only,
                pci_devices=devices,
                noreserve=ram.needs_noreserve(),
                secret_seed=secret_seed,
            )
            near = {one.numa_node for one in devices if one.numa_node is not None}
            async with self.scheduling.choosing(vm, qemu, near, disks_only=disks_only) as choice:
                context = context._replace(numa_node=choice.node)
                guest = await self._start(
                    vm, qemu, context, deadline, guard, incoming=incoming, paused=paused
                )
                self.pci.record(vm, guest.process, devices)
                await self.scheduling.started(guest, choice)
        return guest

    async def _start(
        self,
        vm: Vm,
        qemu: Qemu,
        context: LaunchContext,
        deadline: Deadline | None,
        guard: Guard | None,
        *,
        incoming: bool,
        paused: bool,
    ) -> Guest:
        version, accelerator = qemu.version, context.accelerator
        held = not (incoming or paused) and (
            bool(fencing_drivers(self._pools, vm)) or any(disk.has_limits() for disk in vm.disks)
        )
        invocation = Invocation(
            qemu.path,
            version,
            accelerator,
            incoming,
            paused or held,
            noreserve=context.noreserve,
            padded_ram=incoming and incoming_is_padded(vm),
            numa_node=context.numa_node,
        )
        sandbox = registry.sandbox(vm, context)
        directory = self.directory(vm.id)
        await self._launcher.check_visible()
        await launch_attempts.check_not_ending(self._launcher, vm.id, vm.name)
        if (running := await self.find_own(vm.id)) is not None:
            raise VmConflictError(
                f"{vm.name} is already running",
                why=f"its QEMU is process {running.pid}",
                remedy=f"stop it first: novacron vm stop {vm.name}",
            )
        confining = await self._launcher.ensure_confining()
        await self.pool_access.prepare_start(vm, context.images, fence=not context.disks_only)
        if not await run_or_abandon(presence.is_dir, self._pools.get(vm.pool).vms / vm.id):
            # A clone or an import whose disks are all in other pools has no file in its own.
            await driver_for(self._pools, vm.pool).create_vm(vm.id)
        for disk in registry.writable_disks(vm):
            if vm.move and vm.is_arriving and vm.move.competes and disk.pool in vm.move.shared:
                # The source has made it writable, and it may be a third node's by now.
                await driver_for(self._pools, disk.pool).prepare(disk.file)
            elif disk.restoring is None:  # Otherwise QEMU is told its backing files.
                await driver_for(self._pools, disk.pool).prepare_writing(disk.file)
        for device in () if incoming or paused else registry.devices_of(vm):
            await device.prepare_boot(vm, self._pools)
        await trio.to_thread.run_sync(prepare_run_directory, directory)
        if held:
            await trio.Path(directory / START_MARKER).touch()
        await self._save_hardware(vm.id, vm.hardware())
        size = command_line.memory_bytes(vm, accelerator, version, invocation.padded_ram)
        bound = vm.on_node_loss == "restart"
        if bound:
            # A launcher from an earlier release has no watchdog.
            await self._launcher.ensure()
        if guard is not None and not (bound and await self._launcher.can_guard()):
            guard = None
        migrating = incoming and not paused and vm.is_arriving
        if migrating:
            # Nor can it open private RAM.
            with contextlib.suppress(VmError):
                await self._launcher.ensure()
        needs_direct = bound or (self._launcher.is_service and self._lets_vms_swap)
        direct = needs_direct or vm.disk_cache != "cached"
        io, cover = DiskIo(), False
        if guard is not None and self.watchdog.path:
            cover = (await self.watchdog.reconcile()).seconds > 0
        else:
            io = await self._aio.choose(qemu, registry.writable_disks(vm), direct=direct)
            io = io._replace(caches_images=not needs_direct)
        images, disks = await self.pool_access.files_to_open(vm, sandbox.read_only)
        context = context._replace(held_layers=await self.pool_access.held_layers(vm))
        threads = io_threads.count(vm, self._pools, version)
        if not (threads or context.disks_only) and (
            why := io_threads.why_not_any(vm, self._pools, version)
        ):
            log.warning("VM starts without I/O threads: %s", why, extra={"vm": vm.name})
        descriptors: list[int] = []
        volumes = InheritedDevices()
        try:
            opened_pools = {vm.pool, *(disk.pool for disk in vm.disks)}
            await self.pool_access.before_open(vm, directory, opened_pools)
            vhost_slots = await self._open_taps(vm, descriptors)
            context = context._replace(vhost_slots=vhost_slots, disk_io=io)
            devices = await device_volumes.device_options(vm, context, len(descriptors), volumes)
            count = len(descriptors + volumes.descriptors) + len(registry.companion_devices(vm))
            if count > OLDER_LAUNCHER_MAX_DESCRIPTORS:
                await self._launcher.ensure()
            launch = Launch(
                id=vm.id,
                argv=tuple(command_line.command_line(vm, invocation, devices)),
                directory=str(directory),
                log=str(directory / error_log.FILE_NAME),
                read_write=tuple(map(str, sandbox.read_write)),
                read_only=images,
                descriptors=tuple(descriptors),
                memory_max=allowances.memory_limit_bytes(size + sum(vm.dimms), vm.cpus, disks),
                cpu_max=allowances.cpu_limit(vm.cpus, [nic.queues for nic in nics_of(vm)], threads),
                bound=bound,
                guard=guard,
                cover=cover,
            )
            process = await self._launch_qemu(launch, vm, context, volumes, deadline)
            # Only QEMU itself shows what Yama or a security module permits. It has run no guest yet.
            if migrating and (why := await ram.why_unreachable(self._launcher, process)):
                log.warning("VM gets shared memory: %s", why, extra={"vm": vm.name})
                await launch_attempts.kill_and_wait(self._launcher, vm.id)
                argv = command_line.command_line(vm, invocation._replace(shared_ram=True), devices)
                launch = launch._replace(argv=tuple(argv), memory_bytes=size)
                process = await self._launch_qemu(launch, vm, context, volumes, deadline)
        except BaseException:
            self.pool_access.erase_keys(directory)  # No exit of QEMU will remove them.
            raise
        finally:
            volumes.close()
            for descriptor in descriptors:
                os.close(descriptor)
        if confining:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(run_records.mark_confined, directory, process)
        if direct and not bound:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(later_aio.save, directory, process, {})
        return self.adopt(vm, process)

    @property
    def tap_sources(self) -> TapSources:
        return TapSources(self._bridges, self.ports)

    async def _open_taps(self, vm: Vm, descriptors: list[int]) -> set[int]:
        """Append the NICs' descriptors, for the caller to close; return the slots with vhost-net."""
        vhost_slots = set()
        for nic in vm.nics:
            port = await nic_of(nic, vm).driver.open(vm, self.tap_sources)
            descriptors += port.taps + port.vhosts
            await self.record_tap(vm, nic, port.taps)
            if port.vhosts:
                vhost_slots.add(nic.slot)
        return vhost_slots

    async def record_tap(self, vm: Vm, nic: Nic, taps: Sequence[int]) -> None:
        if nic.kind == "bridge":
            await trio.to_thread.run_sync(tap_records.record, self.directory(vm.id), nic, taps)

    async def _launch_qemu(
        self,
        launch: Launch,
        vm: Vm,
        context: LaunchContext,
        volumes: InheritedDevices,
        deadline: Deadline | None,
    ) -> Process:
        launcher = self._launcher
        async with contextlib.AsyncExitStack() as stack:
            for device in () if context.disks_only else registry.companion_devices(vm):
                attached = companions.attached(launcher, self._pools, vm, device, launch)
                launch = await stack.enter_async_context(attached)
            launch = launch._replace(descriptors=(*launch.descriptors, *volumes.descriptors))
            if loopback_guard.is_wanted(vm):
                launch = await stack.enter_async_context(loopback_guard.guarded(launch, launcher))
            child = await launch_attempts.launch_with_retry(launcher, launch, deadline)
        return Process(child.id, child.pid, child.started)

    async def _save_hardware(self, id: str, hardware: Hardware) -> None:
        """Record the hardware of the running QEMU; the spec may be edited while it runs."""
        content = hardware.model_dump_json().encode()
        path = run_records.path_of(self.directory(id), HARDWARE_FILE)
        await trio.to_thread.run_sync(write_atomically, path, content)

    async def _change_hardware(
        self, vm: Vm, changes: Callable[[Hardware], dict[str, Any]]
    ) -> Hardware:
        async with self._record_lock:  # An ejection is recorded outside the VM's tasks.
            hardware = await self.hardware(vm)
            changed = hardware.model_copy(update=changes(hardware))
            await self._save_hardware(vm.id, changed)
        return changed

    async def record_drive(self, vm: Vm, id: str, disk: Disk | None) -> None:
        """Record *disk* as drive *id* of the running VM, or the drive's removal if None."""

        def changes(hardware: Hardware) -> dict[str, Any]:
            disks = {one.id: one for one in hardware.disks} | {id: disk}
            return {"disks": tuple(filter(None, disks.values()))}

        await self._change_hardware(vm, changes)

    async def record_nic(self, vm: Vm, slot: int, nic: Nic | None) -> Hardware:
        """Record *nic*, or None, as what the running VM has in *slot*; return its hardware."""

        def changes(hardware: Hardware) -> dict[str, Any]:
            nics = {one.slot: one for one in hardware.nics} | {slot: nic}
            return {"nics": tuple(filter(None, nics.values()))}

        return await self._change_hardware(vm, changes)

    async def record_ejected(self, vm: Vm, observed: Hardware) -> None:
        """Record the vCPUs and DIMMs that *observed* lacks as those that the guest has ejected."""
        names = ("ejected_cpus", "ejected_dimms", "dimm_base")
        await self._change_hardware(vm, lambda _: {name: getattr(observed, name) for name in names})

    async def record_size(self, guest: Guest, hardware: Hardware) -> None:
        """Record *hardware*, which differs from the running VM's only by what was hot-plugged."""
        await self._save_hardware(guest.id, hardware)
        guest.set_size(hardware)

    async def blockdev(self, vm: Vm, disk: Disk, guest: Guest) -> dict[str, Any]:
        """Prepare a writable *disk* of *vm*, and return its ``blockdev-add`` arguments."""
        await driver_for(self._pools, disk.pool).prepare_writing(disk.file)
        running = await self.hardware(vm)
        if all(one.pool != disk.pool for one in running.disks if one.kind == "disk"):
            await self._aio.choose_later(await self.qemu(), guest, disk)
        vm, io = vm.model_copy(update={"disk_cache": running.disk_cache}), await guest.disk_io()
        node = registry.drive_of(disk).qemu_blockdev_arguments(vm, self._pools, io)
        assert node is not None
        pool = self._pools.get(disk.pool)
        if (
            io.is_direct
            and pool.is_shared_directory
            and not await why_not_direct(self._pools, pool)
        ):
            node["cache"] = {"direct": True}  # This QEMU can get its fail-over back by an edit.
        return node

    async def hardware(self, vm: Vm) -> Hardware:
        """Return the hardware that the VM is running with, including its current disks."""
        path = run_records.path_of(self.directory(vm.id), HARDWARE_FILE)
        try:
            found = Hardware.model_validate_json(await trio.to_thread.run_sync(path.read_bytes))
        except (OSError, ValueError):
            return vm.hardware()
        # Snapshots and resizes change these without a restart.
        disks = {disk.id: disk for disk in registry.writable_disks(vm)}
        return found.model_copy(
            update={
                "disks": tuple(disks.get(disk.id, disk) for disk in found.disks),
                "nics": tuple(with_live_settings(nic, vm) for nic in found.nics),
            }
        )

    async def set_watchdog(self, ids: Sequence[str], deadline: float | None) -> set[str]:
        """Arm the watchdog to stop the VMs at *deadline* unless renewed; None disarms it.

        *deadline* is in CLOCK_BOOTTIME seconds and holds even if this node dies. Returns the ids
        that it applies to.
        """
        return await self._launcher.set_watchdog(ids, deadline)

    async def set_guard(self, id: str, guard: Guard | None) -> bool:
        """Guard the VM's running QEMU, or end that. Raises VmError if the launcher fails.

        Returns False if QEMU is no bound child of this launcher, or the launcher is too old.
        """
        return await self._launcher.set_guard(id, guard)

    async def watchdog_seconds(self, id: str) -> float:
        """Return the longest time from a guarded VM's deadline to the host's reset; 0 for none.

        Any other result is a promise, which holds until QEMU has ended or lost its guard.
        """
        return await self.watchdog.cover(id)

    @contextlib.asynccontextmanager
    async def open_memory(self, guest: Guest) -> AsyncIterator[GuestRam]:
        """Open the RAM of a QEMU that waits for a migration. Raises VmError."""
        async with ram.open_ram(self._launcher, guest) as (found, _):
            if (status := (await guest.execute("query-status"))["status"]) != "inmigrate":
                raise VmConflictError(
                    f"cannot write to the RAM of {guest.name}", why=f"QEMU's status is {status}"
                )
            yield found

    @contextlib.asynccontextmanager
    async def sample_memory(self, guest: Guest) -> AsyncIterator[GuestRam | None]:
        """Open a running guest's RAM for reading samples; None where that is not possible."""
        async with contextlib.AsyncExitStack() as stack:
            found = None
            with contextlib.suppress(VmError, OSError):
                found, _ = await stack.enter_async_context(ram.open_ram(self._launcher, guest))
            yield found

    async def estimate_memory(
        self, guest: Guest, compressed_size: Callable[[GuestRam], int]
    ) -> tuple[int, int]:
        """Return the bytes of RAM that the guest has touched, and their *compressed_size*."""
        try:
            async with ram.open_ram(self._launcher, guest) as (found, used):
                return used, min(used, await trio.to_thread.run_sync(compressed_size, found))
        except (VmError, OSError):
            # As after a restart of the launcher, which then is no longer QEMU's parent.
            resident = await trio.to_thread.run_sync(
                self.processes.resident_bytes, guest.process.pid
            )
            return (min(resident, guest.memory_bytes),) * 2

    async def grant_access(self, *paths: str) -> None:
        """Let QEMU, which may run as another user, write to files created since it started."""
        await self._launcher.grant_access(*paths)

    async def grant_volume_access(self, pool: str, name: str) -> None:
        """Let QEMU write to the files of a new volume."""
        await self.grant_access(*driver_for(self._pools, pool).volume_file_paths(name))

    async def backing_files(self, disk: Disk) -> list[BackingFile]:
        return await driver_for(self._pools, disk.pool).backing_files(disk.file)

    async def find_all(self) -> dict[str, Process]:
        """Return every QEMU on this host by VM id; of two for one VM, the one this node started."""
        found: dict[str, Process] = {}
        for process in await self.processes.list_running():
            if process.vm_id not in found or await self.is_ours(process):
                found[process.vm_id] = process
        return found

    async def find_own(self, id: str) -> Process | None:
        """Return the running QEMU that this node started for VM *id*, if any."""
        if not await trio.to_thread.run_sync(presence.is_dir, self.directory(id)):
            return None
        for process in await self.processes.list_running():
            if process.vm_id == id and await self.is_ours(process):
                return process
        return None

    async def is_ours(self, process: Process) -> bool:
        """Return whether this node, and not another program on the host, started *process*."""
        with contextlib.suppress(OSError):
            return self.processes.working_directory(process.pid).startswith(f"{self._run_root}/")
        # /proc hides the working directory of another user's process. Either fallback can fail: a
        # frozen QEMU accepts no connection, and a new launcher knows no earlier process.
        directory = self.directory(process.vm_id)
        if not await trio.to_thread.run_sync(presence.is_dir, directory):
            return False
        monitor = directory / command_line.OPERATORS_MONITOR
        if (pid := await self.processes.listener_pid(monitor)) is not None:
            return pid == process.pid
        try:
            children = await self._launcher.children()
        except VmError:
            return False
        # Also by id: a compromised QEMU can put another VM's UUID on its command line.
        return any(Process(child.id, child.pid, child.started) == process for child in children)

    async def has_other_files(self, vm: Vm, process: Process) -> bool:
        """Return whether *process* runs the VM from pools of another site on this host."""
        arguments = await trio.to_thread.run_sync(self.processes.command_line, process.pid)
        own = (f"{pool.vms / vm.id}/" for pool in self._pools.all())
        return f"/{directory_of(vm.id)}/" in arguments and not any(one in arguments for one in own)

    async def exit_status(self, id: str) -> str:
        """Return how the VM's last QEMU exited (``exit 0``, ``signal 9``); empty if unknown."""
        with contextlib.suppress(VmUnavailableError):
            for child in await self._launcher.children():
                if child.id == id and child.ended:
                    await self._launcher.forget(id)
                    for device in registry.companion_devices():
                        await companions.stop(self._launcher, id, device)
                    return child.status
        return ""

    def last_error(self, id: str) -> str:
        """Return the last error that the VM's QEMU logged. Blocks on a small file."""
        return error_log.last_error(self.directory(id))

    def adopt(self, vm: Vm, process: Process, running: Hardware | None = None) -> Guest:
        """Return the handle through which the node controls a QEMU, whenever that was started."""
        guest = Guest(
            vm.id,
            vm.name,
            self.processes,
            process,
            self.directory(vm.id),
            self._on_change,
            partial(self._launcher.kill, process=process),
            bridged=any(nic.kind != "user" for nic in vm.nics),
            user_netdev=user_netdev_id(vm),
            memory_limit=self._memory_limit(vm),
        )
        guest.set_size(running or vm)
        self.scheduling.follow(guest, vm)
        return guest

    def _memory_limit(self, vm: Vm) -> MemoryLimit | None:
        if not self._launcher.is_service:
            return None  # It shares the node's cgroup, and so makes none for VMs.
        disks = registry.writable_disks(vm)
        sizes = {registry.drive_of(disk).device_id: disk.size_bytes for disk in disks}
        return MemoryLimit(vm.name, sizes, partial(self._raise_memory_limit, vm))

    async def _raise_memory_limit(self, vm: Vm, disks_bytes: int) -> None:
        running = await self.hardware(vm)  # The record may have less memory, for the next start.
        limit_bytes = (
            allowances.memory_limit_bytes(running.memory_bytes, running.cpus) + disks_bytes
        )
        await self._launcher.raise_memory_limit(vm.id, limit_bytes, swap=self._lets_vms_swap)
