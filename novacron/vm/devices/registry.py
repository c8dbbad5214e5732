"""Builds a VM's devices from its spec, and combines their requirements."""

from __future__ import annotations

import contextlib
import itertools
from collections import Counter
from collections.abc import Collection, Container, Iterator, Mapping, Sequence

from novacron.vm.devices import pci
from novacron.vm.devices.cdrom import Cdrom, with_iso
from novacron.vm.devices.chipset import Q35, KeptBridges
from novacron.vm.devices.device import (
    CompanionDevice,
    Device,
    LaunchContext,
    OptionalDevice,
    Sandbox,
    StateFile,
    check_pattern,
)
from novacron.vm.devices.disk import VirtioDisk
from novacron.vm.devices.display import VncDisplay
from novacron.vm.devices.drive import Drive, check_serials
from novacron.vm.devices.emulated_disks import SataDisk, ScsiDisk
from novacron.vm.devices.firmware import VARIABLES_NAME, Uefi
from novacron.vm.devices.growth import PluggedResources
from novacron.vm.devices.identity import GenerationId, GuestUuid
from novacron.vm.devices.kernel import DirectKernel
from novacron.vm.devices.nic import check_queue_total, nics_of
from novacron.vm.devices.nic_places import check_layout
from novacron.vm.devices.onboard import OnboardDevices
from novacron.vm.devices.passthrough import PciPassthrough
from novacron.vm.devices.seed import CloudInitSeed, ConfigDrive
from novacron.vm.devices.tpm import Tpm
from novacron.vm.devices.windows import HyperV, LocalTimeClock, NoHpet
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.qemu.command_line import FIRST_DEVICE_DESCRIPTOR, DeviceOptions
from novacron.vm.settings import HardwareSettings
from novacron.vm.spec import Disk, Hardware, Image, Vm
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import state_name

OPTIONAL_DEVICES: Sequence[OptionalDevice] = (Tpm(),)
"""In command-line order; they take the last descriptors."""

_DRIVES: Mapping[str, type[Drive]] = {
    "virtio": VirtioDisk,
    "sata": SataDisk,
    "scsi": ScsiDisk,
    "cdrom": Cdrom,
    "seed": CloudInitSeed,
}


def devices_of(hardware: Hardware) -> Iterator[Device]:
    """Yield the VM's devices in command-line order. Saved memory depends on it: add types last."""
    if hardware.chipset == "q35":
        yield Q35()
    if layout := pci.layout_of(hardware):
        yield KeptBridges(layout)
    is_windows = hardware.os == "windows"
    if hardware.hyperv == "on" or (hardware.hyperv == "auto" and is_windows):
        yield HyperV()
    if hardware.clock == "local" or (hardware.clock == "auto" and is_windows):
        yield LocalTimeClock()
    if hardware.paravirtual:
        yield NoHpet()
    yield OnboardDevices()
    if hardware.firmware == "uefi":
        yield Uefi(secure_boot=hardware.secure_boot)
    if hardware.display == "vnc":
        yield VncDisplay()
    yield from map(drive_of, hardware.disks)
    yield from nics_of(hardware)
    if hardware.kernel is not None:
        yield DirectKernel(hardware.kernel, hardware.initrd, hardware.append)
    yield from optional_devices(hardware)
    if hardware.pci_devices:
        yield PciPassthrough(hardware.pci_devices)
    if hardware.vmgenid:
        yield GenerationId()
    if hardware.uuid:
        yield GuestUuid(hardware.uuid)
    if hardware.has_plugged or hardware.has_ejected:
        yield PluggedResources(hardware)


def optional_devices(settings: HardwareSettings) -> list[OptionalDevice]:
    return [one for one in OPTIONAL_DEVICES if getattr(settings, one.setting)]


def companion_devices(hardware: Hardware | None = None) -> list[CompanionDevice]:
    """Return the devices with a companion process that *hardware* has, or that any VM may have."""
    devices = OPTIONAL_DEVICES if hardware is None else optional_devices(hardware)
    return [one for one in devices if isinstance(one, CompanionDevice)]


def installed_packages() -> list[str]:
    """Return which of the packages that :func:`required_packages` names this host has."""
    found = []
    for device in (*OPTIONAL_DEVICES, Uefi(secure_boot=True)):
        with contextlib.suppress(VmUnavailableError):
            device.check_host_support(())
            found.append(device.package)
    return [*filter(None, found)]


def required_packages(settings: HardwareSettings) -> frozenset[str]:
    """Return the packages, besides QEMU, that a host needs for a VM or a request for one."""
    names = {one.package for one in optional_devices(settings) if one.package}
    return frozenset(names | {Uefi.package} if settings.secure_boot else names)


def drive_of(disk: Disk) -> Drive:
    """Return the device object for an entry of a VM's ``disks``."""
    if disk.kind == "seed" and disk.config_drive:
        return ConfigDrive(disk)
    return _DRIVES[disk.bus if disk.kind == "disk" else disk.kind](disk)


def writable_disks(hardware: Hardware) -> list[Disk]:
    """Return the disks that hold guest data, as opposed to ISOs and the cloud-init seed."""
    return [disk for disk in hardware.disks if drive_of(disk).writable]


def cdrom_drives(hardware: Hardware) -> list[Disk]:
    return [disk for disk in hardware.disks if isinstance(drive_of(disk), Cdrom)]


def required_images(hardware: Hardware) -> set[str]:
    """Return the image ids of the VM's ISOs, kernel and initrd, but not of disks' base images."""
    return {id for device in devices_of(hardware) for id in device.required_image_ids()}


def with_image(vm: Vm, replaced_id: str, image: Image) -> Vm:
    """Return *vm* with *image* in place of the required image *replaced_id*."""
    changes: dict[str, object] = {
        part: image.id for part in ("kernel", "initrd") if getattr(vm, part) == replaced_id
    }
    changes["disks"] = tuple(
        with_iso(disk, image) if replaced_id in drive_of(disk).required_image_ids() else disk
        for disk in vm.disks
    )
    return vm.model_copy(update=changes)


def state_files(vm: Vm) -> list[StateFile]:
    """Return the device state files of *vm*, such as its UEFI variables."""
    return [file for device in devices_of(vm) for file in device.state_files(vm)]


def settings_implied_by(file_names: Container[str]) -> Mapping[str, object]:
    """Return the settings of a VM without a record that the state files in its directory reveal."""
    found = {one.setting: True for one in OPTIONAL_DEVICES if state_name(one.setting) in file_names}
    return {**found, "firmware": "uefi"} if VARIABLES_NAME in file_names else found


def migration_blockers(hardware: Hardware, known_images: Container[str]) -> list[str]:
    """Return the reasons why the VM's devices prevent its migration."""
    reasons = (device.why_not_migratable(known_images) for device in devices_of(hardware))
    return [reason for reason in reasons if reason]


def check_state_can_be_saved(hardware: Hardware, what: str, remedy: str) -> None:
    """Raise VmConflictError if a device prevents live migration and memory snapshots."""
    for device in devices_of(hardware):
        if why := device.why_state_cannot_be_saved():
            raise VmConflictError(what, why=why, remedy=remedy)


def validate_devices(hardware: Hardware) -> None:
    """Raise VmInvalidError if no host could run *hardware*. Pure."""
    check_pattern("machine type", hardware.machine_type, r"[A-Za-z0-9.-]*")
    check_pattern("CPU model", hardware.cpu_model, r"[A-Za-z0-9.,+=_-]*")
    if hardware.secure_boot and (hardware.firmware, hardware.chipset) != ("uefi", "q35"):
        raise VmInvalidError(
            "Secure Boot requires UEFI and the chipset q35", remedy="use --uefi and --chipset q35"
        )
    check_layout(hardware)
    devices = list(devices_of(hardware))
    for device in devices:
        device.validate_spec()
    check_queue_total(hardware)
    pci.check_distinct(slot for device in devices for slot in device.occupied_pci_slots())
    for name, count in Counter(disk.name for disk in hardware.disks).items():
        if count > 1:
            raise VmInvalidError(
                f"{count} disks are named {name}", remedy="give each disk a unique name"
            )
    check_serials(hardware.disks)


def check_host(vm: Vm, allowed_bridges: tuple[str, ...]) -> None:
    """Raise VmError if this host lacks something that a device of *vm* needs."""
    for device in devices_of(vm):
        device.check_host_support(allowed_bridges)


async def create_files(pools: Pools, vm: Vm, skip_pools: Collection[str] = ()) -> None:
    """Create or replace the cloud-init seed and blank state files, except in *skip_pools*."""
    for device in devices_of(vm):
        await device.create_files(vm, pools, skip_pools)


def device_options(vm: Vm, context: LaunchContext) -> DeviceOptions:
    """Return the QEMU command-line options for all devices of *vm*."""
    devices = list(devices_of(vm))
    context = context._replace(descriptors=itertools.count(FIRST_DEVICE_DESCRIPTOR))
    return DeviceOptions(
        [one for device in devices for one in device.qemu_machine_properties()],
        [one for device in devices for one in device.qemu_options(vm, context)],
    )


def sandbox(vm: Vm, context: LaunchContext) -> Sandbox:
    """Return the directories that the VM's QEMU may access, which exclude other VMs' disks."""
    parts = [device.sandbox_directories(vm, context) for device in devices_of(vm)]
    # The VM's own directory holds its seed and state files, and disks that are added while it runs.
    home = context.pools.get(vm.pool).vms / vm.id
    return Sandbox(
        read_only=tuple(sorted({path for part in parts for path in part.read_only})),
        read_write=tuple(sorted({home, *(path for part in parts for path in part.read_write)})),
    )
