"""The NICs that need a port on this host: those in specs, in running QEMUs, and being opened."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import trio

from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.power import VmPower
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Firewall, Nic, Vm

OPENING_SECONDS: Final = 120.0
"""How long a NIC keeps its port without a QEMU that has it; longer than a start may take."""


class LocalNic(Record):
    nic: Nic
    firewall: Firewall | None
    in_use: bool = False


class _Opening(Record):
    vm: Vm
    nic: Nic
    until: float


class _Running(Record):
    guest: Guest
    nics: tuple[Nic, ...]
    firewall: Firewall | None


def _host_ports(nics: Iterable[Nic], kind: str) -> set[tuple[str, int]]:
    """Return the protocols and numbers that NICs of *kind* publish to other machines."""
    return {
        (port.protocol, port.host_port)
        for nic in nics
        if nic.kind == kind
        for port in nic.publish
        if not port.host_address.startswith("127.")
    }


class LocalNics:
    def __init__(self, inventory: Inventory, hypervisor: Hypervisor, power: VmPower) -> None:
        self._inventory = inventory
        self._hypervisor = hypervisor
        self._power = power
        self._opening: dict[str, _Opening] = {}
        self._running: dict[VmId, _Running] = {}

    def add_opening(self, vm: Vm, nic: Nic) -> None:
        """List *nic* although no record may have it yet, as when its VM arrives by migration."""
        self._opening[nic.mac] = _Opening(vm, nic, trio.current_time() + OPENING_SECONDS)

    def drop_opening(self, nic: Nic) -> None:
        self._opening.pop(nic.mac, None)

    async def all(self) -> list[LocalNic]:
        """Return the NICs in lan and private networks, one per MAC."""
        await self._read_running_hardware()
        vms = self._inventory.vms
        self._opening = {mac: one for mac, one in self._opening.items() if self._is_opening(one)}
        found = {nic.mac: LocalNic(nic, vm.firewall) for vm in vms.values() for nic in vm.nics}
        attached = [
            *((id, nic, one.firewall) for id, one in self._running.items() for nic in one.nics),
            *((one.vm.id, one.nic, one.vm.firewall) for one in self._opening.values()),
        ]
        for id, nic, firewall in attached:
            vm = vms.get(id)
            # The filter follows an edit at once, but a tap stays in its network until QEMU exits.
            edited = (
                one
                for one in (vm.nics if vm else ())
                if (one.mac, one.network) == (nic.mac, nic.network)
            )
            found[nic.mac] = LocalNic(next(edited, nic), vm.firewall if vm else firewall, True)
        return [one for one in found.values() if one.nic.network is not None]

    async def moved_ports(self) -> set[tuple[str, int]]:
        """Return the ports that have moved from a running VM's user NIC to its private one.

        QEMU listens on them until the VM restarts, but their clients reach the same VM.
        """
        found = set()
        vms = self._inventory.vms.values()
        for vm in [vm for vm in vms if self._power.state(vm.id).has_qemu]:
            if now := _host_ports(vm.nics, "private"):
                found |= now & _host_ports((await self._hypervisor.hardware(vm)).nics, "user")
        return found

    def _is_opening(self, opening: _Opening) -> bool:
        in_time = trio.current_time() < opening.until
        if running := self._running.get(opening.vm.id):
            return in_time and opening.nic not in running.nics
        # A VM that is arriving has a QEMU, but no record until its migration ends.
        return in_time or self._power.state(opening.vm.id).has_qemu

    async def _read_running_hardware(self) -> None:
        running = {}
        opening = {one.vm.id for one in self._opening.values()}
        for guest in self._power.all_guests():
            id = guest.id
            vm, known = self._inventory.vms.get(id), self._running.get(id)
            if vm is None:
                if known is not None and known.guest is guest:
                    running[id] = known
            elif known and known.guest is guest and known.nics == vm.nics and id not in opening:
                running[id] = known._replace(firewall=vm.firewall)
            else:
                nics = (await self._hypervisor.hardware(vm)).nics
                running[id] = _Running(guest, nics, vm.firewall)
        self._running = running
