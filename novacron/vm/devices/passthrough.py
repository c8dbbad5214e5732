"""PCI devices of the host, which the guest drives directly through VFIO."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.config.pci_addresses import NAME_PATTERN
from novacron.units import MIB
from novacron.vm.devices import pci
from novacron.vm.devices.device import Device, LaunchContext, Sandbox, check_pattern
from novacron.vm.errors import VmInvalidError
from novacron.vm.qemu.command_line import Option
from novacron.vm.settings import MAX_PCI_DEVICES
from novacron.vm.spec import Vm

_NARROW_ADDRESS_BITS = (39, 40)
"""OVMF gives BARs an eighth of the address space, which is too little with these. It gets a quarter."""
_MAX_EMULATED_ADDRESS_BITS = 42
"""Each further bit doubles the seconds in which an emulated OVMF fills its page tables."""


class PciPassthrough(Device):
    """All such devices of a VM. The order of *names* gives their addresses in the guest."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = names

    def validate_spec(self) -> None:
        if len(self._names) > MAX_PCI_DEVICES:
            raise VmInvalidError(
                f"a VM cannot have {len(self._names)} PCI devices",
                remedy=f"pass at most {MAX_PCI_DEVICES} through",
            )
        for name in self._names:
            check_pattern("PCI device name", name, NAME_PATTERN)

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        devices = []
        if vm.chipset != "q35":
            bridge_address = pci.address(vm, pci.PASSTHROUGH_BRIDGE_SLOT)
            devices.append(f"pci-bridge,id=hostbus,chassis_nr=1,shpc=off,{bridge_address}")
        for index, device in enumerate(context.pci_devices):
            slot = pci.PASSTHROUGH_SLOTS[index]
            place = f"bus=hostbus,addr={slot:#x}"
            if vm.chipset == "q35":
                slot = pci.express_slots_of(vm).passthrough[index]
                port = f"pcie-root-port,id=hostbus{index},chassis={slot},hotplug=off"
                devices.append(f"{port},{pci.express_address(slot)}")
                place = f"bus=hostbus{index},addr=0x0"
            multifunction = ",multifunction=on" if len(device.functions) > 1 else ""
            # A guest finds no device without function 0.
            devices += [
                f"vfio-pci,host={function},{place}.{function[-1] if number else 0}{multifunction}"
                for number, function in enumerate(device.functions)
            ]
        return [*_address_space_options(vm, context), *(("device", one) for one in devices)]

    def sandbox_directories(self, vm: Vm, context: LaunchContext) -> Sandbox:
        files = (file for device in context.pci_devices for file in device.device_files())
        return Sandbox(read_write=tuple(files))

    def why_state_cannot_be_saved(self) -> str:
        names = ", ".join(dict.fromkeys(self._names))
        return f"QEMU cannot save the state of a passed-through PCI device ({names})"


def _address_space_options(vm: Vm, context: LaunchContext) -> list[Option]:
    """Return the options that make room for large BARs, such as a GPU's whole memory.

    With QEMU's default CPU, OVMF has 32 GiB for all BARs, and boots nothing if one does not fit. The
    options depend on the host, which is safe: such a VM never resumes from saved or migrated memory.
    """
    if not context.pci_devices:
        return []
    # Some builds of OVMF map all addresses in 2 MiB pages, and hang if the tables do not fit into
    # the RAM: 256 MiB for 46 bits. This leaves them a sixteenth.
    affordable_bits = max(41, vm.memory_bytes.bit_length() + 13)
    bits = min(affordable_bits, *(device.address_bits for device in context.pci_devices))
    # Without 1 GiB pages OVMF uses at most 40 bits. The flags of a CPU model override all these.
    properties = ["pdpe1gb=on"]
    if context.accelerator == "kvm":
        properties += ["host-phys-bits=on", f"host-phys-bits-limit={bits}"]
    else:
        properties += [f"phys-bits={min(bits, _MAX_EMULATED_ADDRESS_BITS)}"]
    options: list[Option] = [("global", f"x86_64-cpu.{one}") for one in properties]
    if vm.firmware == "uefi" and bits in _NARROW_ADDRESS_BITS:
        window_mib = 2**bits // 4 // MIB
        options.append(("fw_cfg", f"name=opt/ovmf/X-PciMmio64Mb,string={window_mib}"))
    return options
