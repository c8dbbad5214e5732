"""Reads the ``vbox:Machine`` section of an OVF, which alone has the firmware, clock and MACs."""

from __future__ import annotations

from novacron.vm.foreign import meaningless, nic_places
from novacron.vm.foreign.elements import Element
from novacron.vm.foreign.model import BootDevice, Clock, ForeignNic, ForeignVm, address_order
from novacron.vm.foreign.uuids import read_virtualbox_uuid

IS_UEFI = {"bios": False, **dict.fromkeys(("efi", "efi32", "efi64", "efidual"), True)}
HAS_TPM = {"none": False, **dict.fromkeys(("v1_2", "v2_0", "host", "swtpm"), True)}
ADAPTERS = {
    **dict.fromkeys(("am79c970a", "am79c973", "am79c960"), "pcnet32"),
    **dict.fromkeys(("82540em", "82543gc", "82545em"), "e1000"),
    "virtio": "virtio",
}
ATTACHMENTS = ("HostOnlyInterface", "HostOnlyNetwork", "InternalNetwork", "NATNetwork")
"""These name a network that keeps a NIC apart. The item of the OVF has only its kind."""
CLOCKS: dict[str, Clock] = {"utc": "utc", "local": "local"}
CLOCK_PATHS = ("Hardware/RTC", "Hardware/Platform/RTC", "Platform/RTC")
BOOT_DEVICES: dict[str, list[BootDevice]] = {"harddisk": ["disk"], "network": ["network"]}


def with_machine(vm: ForeignVm, machine: Element) -> ForeignVm:
    hardware = machine.known_as(meaningless.VIRTUALBOX).one("Hardware")
    uefi = hardware.choice("Firmware/@type", IS_UEFI, vm.uefi)
    if uefi and not vm.secure_boot:
        machine.note("Secure Boot, if it was on: VirtualBox keeps that among the UEFI variables")
    if hardware.peek("TrustedPlatformModule/@type") == "v1_2":
        machine.note("the TPM's version 1.2: the VM has a TPM 2.0")
    entries = [one for one in hardware.look("Boot/Order") if not one.is_meaningless()]
    entries.sort(key=lambda one: address_order([one.peek("@position")]))
    order = [device for one in entries for device in one.choice("@device", BOOT_DEVICES, [])]
    rtc = next(filter(None, map(machine.one, CLOCK_PATHS)), Element(""))
    return vm._replace(
        uefi=uefi,
        tpm=hardware.choice("TrustedPlatformModule/@type", HAS_TPM, vm.tpm),
        boot_order=(*vm.boot_order, *order),
        clock=rtc.choice("@localOrUTC", CLOCKS, "local"),
        uuid=read_virtualbox_uuid(machine, windows=vm.windows),
    )


def enabled_adapters(machine: Element) -> list[Element]:
    """Return the adapters in the order of the OVF's items."""
    adapters = machine.look("Hardware/Network/Adapter")
    enabled = [one for one in adapters if one.peek("@enabled") == "true"]
    return sorted(enabled, key=lambda one: address_order([one.peek("@slot")]))


def with_adapter(nic: ForeignNic, adapter: Element) -> ForeignNic:
    adapter.known_as(meaningless.VIRTUALBOX_NIC, nic.label)
    return nic_places.of_virtualbox(nic, adapter)._replace(
        adapter=adapter.choice("@type", ADAPTERS, nic.adapter),
        mac=adapter.text("@MACAddress") or nic.mac,
        network="/".join(filter(None, (nic.network, adapter.text("BridgedInterface/@name")))),
        port_group="/".join(filter(None, (adapter.text(f"{one}/@name") for one in ATTACHMENTS))),
    )
