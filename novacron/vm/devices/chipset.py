"""The q35 chipset, and the bridges that a VM has kept from another hypervisor. i440fx needs no device.

q35's root bus has no hot plug. One bridge stands in for i440fx's root bus, under the same name, so a
device has the same slot on both. A root port for each slot would exhaust the guest's I/O ports.
"""

from __future__ import annotations

from collections.abc import Sequence

from novacron.vm.devices import pci
from novacron.vm.devices.device import Device, LaunchContext
from novacron.vm.pci_layout import PciLayout
from novacron.vm.qemu.command_line import Option
from novacron.vm.spec import Vm

_FIRST_KEPT_CHASSIS = 32  # after those of the VM's own bridges, which are slots


class Q35(Device):
    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        # Hot plug goes through ACPI, as on i440fx, into a window that the firmware sizes at boot.
        bridge = "pci-bridge,id=pci.0,chassis_nr=1,shpc=off,mem-reserve=32M"
        return [
            ("device", f"{bridge},{pci.express_address(pci.express_slots_of(vm).bridge)}"),
            # Nothing would wake a guest that went to sleep.
            ("global", "ICH9-LPC.disable_s3=1"),
            ("global", "ICH9-LPC.disable_s4=1"),
        ]


class KeptBridges(Device):
    """Also those without a NIC, since the number of a bus counts the bridges before it."""

    def __init__(self, layout: PciLayout) -> None:
        self._layout = layout

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        layout, options = self._layout, []
        paths = {bridge.path for bridge in layout.bridges}
        for chassis, bridge in enumerate(layout.bridges, _FIRST_KEPT_CHASSIS):
            parent, (slot, function) = bridge.path[:-1], bridge.path[-1]
            parts = [bridge.model, f"id={pci.bus_id(layout.chipset, bridge.path)}"]
            parts += [f"bus={pci.bus_id(layout.chipset, parent)}", f"addr={slot:#x}.{function}"]
            if function == 0 and any((*parent, (slot, other)) in paths for other in range(1, 8)):
                parts.append("multifunction=on")
            # I/O ports suffice for about ten bridges, so none gets any for a later hot plug.
            if bridge.model == "pcie-root-port":
                parts += [f"chassis={chassis}", "io-reserve=0"]
            elif bridge.model == "pci-bridge":
                parts += [f"chassis_nr={chassis}", "shpc=off"]
                if any(nic.path[:-1] == bridge.path for nic in layout.nics):
                    parts.append("mem-reserve=8M")
            options.append(("device", ",".join(parts)))
        return options
