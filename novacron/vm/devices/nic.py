"""A virtio NIC, on QEMU's user-mode network or on a bridge of the host."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from novacron.vm.devices import pci
from novacron.vm.devices.device import Device, LaunchContext, check_pattern
from novacron.vm.networks.bridges import Bridges, check_bridge
from novacron.vm.qemu.command_line import Option
from novacron.vm.spec import Nic, Vm


class VirtioNic(Device):
    def __init__(self, index: int, nic: Nic) -> None:
        self._index = index
        self._nic = nic
        self._bridge = (nic.bridge or "") if nic.kind == "bridge" else None

    def validate_spec(self) -> None:
        check_pattern("MAC address", self._nic.mac, r"([0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}")
        if self._bridge is not None:
            check_pattern("bridge name", self._bridge, r"[^\s/]{1,15}")
        for port in self._nic.publish:
            check_pattern("host address", port.host_address, r"[0-9A-Fa-f.:]*")
        pci.check_slot(f"the NIC {self._nic.mac}", self._nic.slot, pci.NIC_SLOTS)

    def check_host_support(self, vm: Vm, allowed_bridges: tuple[str, ...]) -> None:
        if self._bridge is not None:
            check_bridge(self._bridge, allowed_bridges)

    def occupied_pci_slots(self) -> Sequence[int]:
        return [self._nic.slot]

    async def open_descriptor(self, bridges: Bridges) -> int | None:
        """Open a TAP device on the NIC's bridge; None for a user-mode NIC."""
        return None if self._bridge is None else await bridges.open_tap(self._bridge)

    def qemu_options(
        self, vm: Vm, context: LaunchContext, descriptors: Iterator[int]
    ) -> Sequence[Option]:
        nic, netdev = self._nic, f"net{self._index}"
        if self._bridge is not None:
            backend = f"tap,id={netdev},fd={next(descriptors)}"
        else:
            backend = f"user,id={netdev}" + "".join(
                f",hostfwd={port.protocol}:{port.host_address}:{port.host_port}-:{port.guest_port}"
                for port in nic.publish
            )
        frontend = f"virtio-net-pci,id=nic{self._index},netdev={netdev},mac={nic.mac}"
        return [("netdev", backend), ("device", f"{frontend},{pci.address(nic.slot)}")]
