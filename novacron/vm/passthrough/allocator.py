"""Chooses the host devices for the PCI device names of a VM.

A device is taken for as long as a QEMU runs with it on its command line. Nothing is stored, so no
crash or restart of the node can leak a device or forget its user.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence

import trio

from novacron.config.pci_addresses import normalize
from novacron.parsing.project_names import name_for
from novacron.record import Record
from novacron.vm.errors import VmCapacityError, VmUnavailableError
from novacron.vm.passthrough import permissions, sysfs
from novacron.vm.passthrough.sysfs import HostDevice
from novacron.vm.qemu.launcher import Launcher
from novacron.vm.qemu.processes import Process, Processes
from novacron.vm.spec import Vm

KEY = "vm.pci_devices"


class _Holder(Record):
    name: str
    functions: frozenset[str]


class PciAllocator:
    def __init__(self, configured: Mapping[str, Sequence[str]], launcher: Launcher) -> None:
        self._addresses = {name: [*map(normalize, found)] for name, found in configured.items()}
        self._launcher = launcher
        self._launch_lock = trio.Lock()
        self._holders: dict[Process, _Holder] = {}
        """Remembered, because /proc shows no command line while a process starts or exits."""

    async def survey(self) -> dict[str, list[HostDevice]]:
        """Return the configured devices by name, and bring :meth:`user_of` up to date."""
        if not self._addresses:
            return {}
        processes = self._launcher.processes
        unknown = [one for one in await processes.list_running() if one not in self._holders]
        found = await trio.to_thread.run_sync(_read_holders, processes, unknown)
        self._holders = {
            process: holder
            for process, holder in (found | self._holders).items()
            if processes.is_running(process.pid, process.started)
        }
        return await trio.to_thread.run_sync(self._inspect_all)

    def _inspect_all(self) -> dict[str, list[HostDevice]]:
        configured = [one for addresses in self._addresses.values() for one in addresses]
        return {
            name: [sysfs.inspect(one, configured) for one in addresses]
            for name, addresses in self._addresses.items()
        }

    def user_of(self, device: HostDevice, except_vm_id: str = "") -> str:
        """Return the name of the VM that has *device*, or an empty string."""
        for process, holder in self._holders.items():
            if process.vm_id != except_vm_id and holder.functions.intersection(device.functions):
                return holder.name
        return ""

    async def count_free(self) -> dict[str, int]:
        """Return how many devices of each name a VM could get now."""
        return {
            name: sum(not (one.obstacle or self.user_of(one)) for one in devices)
            for name, devices in (await self.survey()).items()
        }

    def check_configured(self, vm: Vm, what: str) -> None:
        """Raise VmUnavailableError (*what*) unless this node lists enough devices for *vm*."""
        for name, needed in Counter(vm.pci_devices).items():
            if (listed := len(self._addresses.get(name, ()))) < needed:
                known = ", ".join(sorted(self._addresses)) or "none"
                raise VmUnavailableError(
                    what,
                    why=f"the VM needs {needed} PCI devices named {name}, and the node has {listed}"
                    if listed
                    else f"the node has no PCI device named {name} (it has: {known})",
                    remedy=f"list the device in {KEY} and restart the node, choose another node, or change --pci",
                    key=KEY,
                )

    async def choose(self, vm: Vm, what: str) -> list[HostDevice]:
        """Return a free, usable device for each name in *vm*. Raises VmError (*what*)."""
        if not vm.pci_devices:
            return []
        self.check_configured(vm, what)
        left = await self.survey()
        chosen = []
        for name in vm.pci_devices:
            # A restore or an offline migration asks while the VM still has its devices.
            free = [one for one in left[name] if not (one.obstacle or self.user_of(one, vm.id))]
            if not free:
                raise self._shortage(vm, what, name, left[name])
            chosen.append(free[0])
            left[name].remove(free[0])
        if obstacle := await permissions.find_obstacle(self._launcher, chosen, vm.memory_bytes):
            raise VmUnavailableError(what, why=obstacle.why, remedy=obstacle.remedy)
        return chosen

    def _shortage(
        self, vm: Vm, what: str, name: str, devices: Sequence[HostDevice]
    ) -> VmUnavailableError | VmCapacityError:
        why = f"no PCI device named {name} is available: " + "; ".join(
            one.obstacle.why
            if one.obstacle
            else f"{one.address} is in use by {name_for(vm.name, self.user_of(one), 'VM')}"
            for one in devices
        )
        if obstacle := next((one.obstacle for one in devices if one.obstacle), None):
            return VmUnavailableError(what, why=why, remedy=obstacle.remedy)
        return VmCapacityError(what, why=why, remedy="stop that VM, or choose another node")

    @contextlib.asynccontextmanager
    async def allocating(self, vm: Vm) -> AsyncIterator[Sequence[HostDevice]]:
        """Choose devices for *vm*. Launch its QEMU and call :meth:`record` inside the block."""
        if not vm.pci_devices:
            yield ()
            return
        async with self._launch_lock:
            yield await self.choose(vm, f"cannot start {vm.name}")

    def record(self, vm: Vm, process: Process, devices: Sequence[HostDevice]) -> None:
        """Count *devices* as taken until *process* exits."""
        if functions := frozenset(one for device in devices for one in device.functions):
            self._holders[process] = _Holder(vm.name, functions)


def _read_holders(processes: Processes, qemus: Sequence[Process]) -> dict[Process, _Holder]:
    """Return those of *qemus* that pass devices through, also if libvirt started them. Blocks."""
    found = {}
    for process in qemus:
        line = os.fsencode(processes.command_line(process.pid)).decode(errors="replace")
        pattern = r'\0-device\0(?:vfio-pci,host=|\{"driver":"vfio-pci","host":")([0-9a-f:.]+)'
        if functions := frozenset(map(normalize, re.findall(pattern, line))):
            name = re.search(r"\0-name\0guest=([^,\0]+)", line)
            found[process] = _Holder(name[1] if name else f"process {process.pid}", functions)
    return found
