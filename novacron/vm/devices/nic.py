"""A NIC: the device that the guest sees. Its network driver supplies the host's end."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from novacron.vm.devices import pci
from novacron.vm.devices.boot_order import boot_arguments
from novacron.vm.devices.device import Device, LaunchContext, check_pattern
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.networks.drivers import driver_of
from novacron.vm.qemu.command_line import Option
from novacron.vm.settings import MAX_NIC_QUEUES, NIC_RINGS
from novacron.vm.spec import NIC_SLOTS, Hardware, Nic, Vm

QUEUES = range(1, 9)
"""In a NIC's own record, as every release takes them. ``Hardware.nic_queues`` overrides that."""
MAX_QUEUES_IN_ALL = 4 * MAX_NIC_QUEUES
"""The launcher passes that many taps to QEMU: see MAX_PASSED_FDS in launcher.h."""
MTUS = range(576, 65536)

_HOST_DEPENDENT_FEATURES = {
    (7, 2): ("queue_reset",),
    (8, 2): ("host_uso", "guest_uso4", "guest_uso6"),
    (10, 2): ("host_tunnel", "host_tunnel_csum", "guest_tunnel", "guest_tunnel_csum"),
}
"""By the QEMU that introduced them. It offers them only if the host's vhost-net or tap has them,
and a guest that has accepted one cannot migrate to a host without it."""
_KNOWN_TO_EARLIER_RELEASES = (8, 2)
"""They turned off the features up to this QEMU, and only in guest networks."""


class NicDevice(Device):
    frontend: ClassVar[str]
    multiqueue: ClassVar[bool] = False

    def __init__(self, nic: Nic, hardware: Hardware) -> None:
        self.nic = nic
        self._hardware = hardware
        wanted_queues = min(hardware.nic_queues, hardware.boot_cpus)
        self.takes_queues = self.multiqueue and nic.kind != "user"
        self.queues = wanted_queues if wanted_queues and self.takes_queues else nic.queues
        self.driver = driver_of(nic.model_copy(update={"queues": self.queues}))
        self.netdev_id = f"net{nic.number()}"
        self.device_id = f"nic{nic.number()}"
        self.tap_count = 0 if nic.kind == "user" else self.queues

    def validate_spec(self) -> None:
        nic = self.nic
        check_pattern("MAC address", nic.mac, r"([0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}")
        if nic.kind == "bridge":
            check_pattern("bridge name", nic.bridge or "", r"[^\s/]{1,15}")
        for port in nic.publish:
            check_pattern("host address", port.host_address, r"[0-9A-Fa-f.:]*")
        pci.check_slot(f"the NIC {nic.mac}", nic.slot, NIC_SLOTS)
        if nic.queues not in (QUEUES if self.driver.managed and self.multiqueue else QUEUES[:1]):
            raise VmInvalidError(
                f"the NIC {nic.mac} cannot have {nic.queues} queues",
                remedy=f"use 1, or up to {QUEUES[-1]} with virtio in a guest network; --nic-queues sets more",
            )
        if nic.mtu is not None and nic.mtu not in MTUS:
            raise VmInvalidError(
                f"the NIC {nic.mac} cannot have MTU {nic.mtu}",
                remedy=f"use {MTUS[0]} to {MTUS[-1]}",
            )
        if nic.receive_ring not in (0, *NIC_RINGS):
            raise VmInvalidError(
                f"the NIC {nic.mac} cannot have a receive ring of {nic.receive_ring}",
                remedy=f"use {', '.join(map(str, NIC_RINGS))}",
            )
        self.driver.validate_spec()

    def check_host_support(self, allowed_bridges: tuple[str, ...]) -> None:
        self.driver.check_host_support(allowed_bridges)

    def occupied_pci_slots(self) -> Sequence[int]:
        return [self.nic.slot]

    def qemu_netdev_arguments(self, taps: Sequence[str], vhosts: Sequence[str]) -> dict[str, Any]:
        """Return the arguments of ``netdev_add``, given QEMU's names for the descriptors."""
        return {"id": self.netdev_id} | self.driver.netdev_arguments(taps, vhosts)

    def qemu_device_arguments(
        self, qemu_version: tuple[int, int], *, portable: bool = True
    ) -> dict[str, Any]:
        """Return the arguments of ``device_add``, which do not depend on vhost-net.

        For *portable*, see ``Hardware.portable_nics``.
        """
        nic = self.nic
        return {
            "driver": self.frontend,
            "id": self.device_id,
            "netdev": self.netdev_id,
            "mac": nic.mac,
            **self._address_arguments(),
        }

    def _address_arguments(self) -> Mapping[str, object]:
        if (place := pci.kept_place(self._hardware, self.nic)) is None:
            return pci.address_arguments(self._hardware, self.nic.slot)
        bus = pci.bus_id(self._hardware.chipset, place.path[:-1])
        index = {"acpi-index": place.acpi_index} if place.acpi_index else {}
        return {"bus": bus, "addr": f"{place.path[-1][0]:#x}", **index}

    @property
    def hot_pluggable(self) -> bool:
        """False for a kept place on q35's root bus."""
        return self._address_arguments()["bus"] != "pcie.0"

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        numbers = map(str, context.descriptors)
        taps = [next(numbers) for _ in range(self.tap_count)]
        vhosts = [next(numbers) for _ in taps if self.nic.slot in context.vhost_slots]
        device = self.qemu_device_arguments(context.qemu_version, portable=vm.portable_nics)
        device |= boot_arguments(vm, self.nic)
        return [
            ("netdev", _encode_option(self.qemu_netdev_arguments(taps, vhosts), "type")),
            *self.driver.filter_options(self.netdev_id),
            ("device", _encode_option(device, "driver")),
        ]


class VirtioNic(NicDevice):
    frontend = "virtio-net-pci"
    multiqueue = True

    def qemu_device_arguments(
        self, qemu_version: tuple[int, int], *, portable: bool = True
    ) -> dict[str, Any]:
        nic, arguments = self.nic, super().qemu_device_arguments(qemu_version)
        if nic.mtu is not None:
            arguments["host_mtu"] = nic.mtu
        if nic.receive_ring:
            arguments["rx_queue_size"] = nic.receive_ring
        if self.queues > 1:
            # An interrupt for each direction of each queue, for the control queue and for changes.
            arguments |= {"mq": True, "vectors": 2 * self.queues + 2}
        # The user network has neither a tap nor vhost-net.
        for since, features in _HOST_DEPENDENT_FEATURES.items() if self.tap_count else ():
            always_off = self.driver.managed and since <= _KNOWN_TO_EARLIER_RELEASES
            if qemu_version >= since and (portable or always_off):
                arguments |= dict.fromkeys(features, False)
        return arguments


class E1000eNic(NicDevice):
    """An Intel 82574L. Its guest learns the MTU only by DHCP or from cloud-init."""

    frontend = "e1000e"

    def qemu_netdev_arguments(self, taps: Sequence[str], vhosts: Sequence[str]) -> dict[str, Any]:
        return super().qemu_netdev_arguments(taps, ())  # vhost-net serves only virtio.


def nic_of(nic: Nic, hardware: Hardware) -> NicDevice:
    """Return the device object for a NIC that *hardware* has, or is to get."""
    kind = E1000eNic if nic.model == "e1000e" else VirtioNic
    return kind(nic, hardware)


def nics_of(hardware: Hardware) -> list[NicDevice]:
    return [nic_of(nic, hardware) for nic in hardware.nics]


def check_queues_apply(vm: Vm) -> None:
    """Raise VmInvalidError if *vm* asks for several queues, and none of its NICs can have them."""
    if vm.nic_queues > 1 and vm.nics and not any(nic.takes_queues for nic in nics_of(vm)):
        raise VmInvalidError(
            f"the NICs of {vm.name} cannot have {vm.nic_queues} queues",
            why="the user network and the model e1000e have only one",
            remedy="use a virtio NIC with --bridge or --network, or set --nic-queues 0",
        )


def check_queue_total(hardware: Hardware) -> None:
    """Raise VmInvalidError if the NICs would have too many queues at the VM's next start."""
    nics = nics_of(hardware.model_copy(update={"plugged_cpus": 0}))
    if (total := sum(nic.tap_count for nic in nics)) > MAX_QUEUES_IN_ALL:
        raise VmInvalidError(
            f"the NICs of a VM cannot have {total} queues in all",
            why=f"the limit is {MAX_QUEUES_IN_ALL}",
            remedy=f"set --nic-queues to at most {MAX_QUEUES_IN_ALL // len(nics)}",
        )


def check_hot_pluggable(nic: Nic, vm: Vm, what: str) -> None:
    """Raise VmConflictError if *nic* cannot come or go while *vm* runs."""
    if not nic_of(nic, vm).hot_pluggable:
        raise VmConflictError(
            what,
            why=f"net{nic.number()} has kept an address on the root bus of q35, which has no hot plug",
            remedy=f"stop {vm.name} first",
        )


def user_netdev_id(hardware: Hardware) -> str | None:
    """Return QEMU's id of the VM's user network, if it has one."""
    users = (one for one in nics_of(hardware) if one.nic.kind == "user" and not one.nic.isolated)
    return next((one.netdev_id for one in users), None)


def _encode_option(arguments: dict[str, Any], first: str) -> str:
    """Return QMP *arguments* in command-line syntax, which begins with the value of *first*."""
    parts = [arguments.pop(first)]
    for key, value in arguments.items():
        if isinstance(value, list):
            parts += [f"{key}={item['str']}" for item in value]
        elif isinstance(value, bool):
            parts.append(f"{key}={'on' if value else 'off'}")
        else:
            parts.append(f"{key}={value}")
    return ",".join(parts)
