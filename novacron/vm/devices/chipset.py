"""The q35 chipset. i440fx needs no device.

q35's root bus has no hot plug. One bridge stands in for i440fx's root bus, under the same name, so a
device has the same slot on both. A root port for each slot would exhaust the guest's I/O ports.
"""

from __future__ import annotations

from collections.abc import Sequence

from novacron.vm.devices import pci
from novacron.vm.devices.device import Device, LaunchContext
from novacron.vm.qemu.command_line import Option
from novacron.vm.spec import Vm


class Q35(Device):
    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        # Hot plug goes through ACPI, as on i440fx, into a window that the firmware sizes at boot.
        bridge = "pci-bridge,id=pci.0,chassis_nr=1,shpc=off,mem-reserve=32M"
        return [
            ("device", f"{bridge},{pci.express_address(pci.EXPRESS_BRIDGE_SLOT)}"),
            # Nothing would wake a guest that went to sleep.
            ("global", "ICH9-LPC.disable_s3=1"),
            ("global", "ICH9-LPC.disable_s4=1"),
        ]
