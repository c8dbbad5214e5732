"""A VGA adapter served over VNC, and a USB tablet for absolute pointer positions."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.vm.devices.device import Device, LaunchContext
from novacron.vm.devices.pci import (
    DISPLAY_SLOT,
    USB_SLOT,
    address,
    express_address,
    express_slots_of,
)
from novacron.vm.qemu.command_line import SCREEN, Option
from novacron.vm.spec import Vm


class VncDisplay(Device):
    def occupied_pci_slots(self) -> Sequence[int]:
        return DISPLAY_SLOT, USB_SLOT

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        # Behind a bridge, the legacy VGA ports would depend on the firmware's forwarding.
        place = address(vm, DISPLAY_SLOT)
        if vm.chipset == "q35":
            place = express_address(express_slots_of(vm).display)
        return [
            ("device", f"VGA,{place}"),
            ("vnc", f"unix:{SCREEN}"),
            ("device", f"usb-ehci,id=usb0,{address(vm, USB_SLOT)}"),
            ("device", "usb-tablet,bus=usb0.0"),
        ]
