"""The devices of every VM: serial console, guest agent channel, balloon, entropy source, panic notifier."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.vm.devices.device import Device, LaunchContext
from novacron.vm.devices.pci import BALLOON_SLOT, RANDOM_SLOT, SERIAL_SLOT, address
from novacron.vm.qemu.command_line import AGENT, CONSOLE, CONSOLE_LOG, Option
from novacron.vm.spec import Vm

EJECTABLE_DEVICES = {"serial0": "the guest agent's channel", "balloon0": "the balloon"}
"""What messages call the devices, by QEMU's id."""


class OnboardDevices(Device):
    def occupied_pci_slots(self) -> Sequence[int]:
        return SERIAL_SLOT, BALLOON_SLOT, RANDOM_SLOT

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        log = f"logfile={CONSOLE_LOG},logappend=on"
        agent_port = f"chardev={AGENT},name=org.qemu.guest_agent.0"
        balloon = f"id=balloon0,{address(vm, BALLOON_SLOT)},free-page-reporting=on"
        return [
            ("chardev", f"socket,id={CONSOLE},path={CONSOLE},server=on,wait=off,{log}"),
            ("device", f"isa-serial,chardev={CONSOLE}"),
            ("device", f"virtio-serial-pci,id=serial0,{address(vm, SERIAL_SLOT)}"),
            ("chardev", f"socket,id={AGENT},path={AGENT},server=on,wait=off"),
            ("device", f"virtserialport,bus=serial0.0,nr=1,{agent_port}"),
            ("device", f"virtio-balloon-pci,{balloon}"),
            ("object", "rng-builtin,id=random0"),
            ("device", f"virtio-rng-pci,rng=random0,{address(vm, RANDOM_SLOT)}"),
            ("device", "pvpanic"),
        ]
