"""What a device holds. A group is made only on one that holds nothing."""

from __future__ import annotations

import contextlib
import errno
import os
from pathlib import Path

from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.lvm.service import commands, direct_io, physical_volume
from novacron.vm.storage.lvm.service.archive import group_last_seen_on
from novacron.vm.storage.lvm.service.devices import Device, Devices
from novacron.vm.storage.lvm.service.groups import RESTORE_HINT
from novacron.vm.storage.lvm.service.messages import EXTENT_BYTES, DeviceReport

MIN_DEVICE_BYTES = 256 * 1024**2
BLANK_BYTES = EXTENT_BYTES
"""So much of each end must be zeros: not every format has a signature that wipefs knows."""
WIPEFS_SECONDS = 20.0

_ANOTHER = "choose another device"
_ERASE = (
    "choose another device; or, if nothing on any host needs its data, run wipefs --all on it "
    f"and zero its first and last {BLANK_BYTES >> 20} MiB"
)
_DAMAGED = "it holds a pool whose metadata is damaged", RESTORE_HINT
_PARTITION_TABLES = {"dos", "gpt", "PMBR"}
_SIGNATURES = {
    "LVM2_member": "a physical volume of another volume group",
    "linux_raid_member": "a member of a RAID array",
    **dict.fromkeys(_PARTITION_TABLES, "a partition table"),
}


def inspect(devices: Devices, device: Device, archives: Path) -> DeviceReport:
    """Report on a device without writing to it. Raises VmError if it cannot be read."""
    group, damaged_group, remains = None, None, False
    obstacle = _unsuitability(devices, device)
    if obstacle is None:
        with direct_io.explained(device.path, f"cannot read {device.shown}") as descriptor:
            try:
                content = physical_volume.read(descriptor)
            except ValueError:
                content, obstacle = physical_volume.Content(), _DAMAGED
            if content.group is not None and content.group.is_ours:
                group = content.group.uuid
            else:
                damaged_group, remains = _former_group(device, archives)
                if remains:
                    obstacle = _DAMAGED
                elif content.group is not None:
                    obstacle = f"it holds the volume group {content.group.name}", _ERASE
                obstacle = obstacle or _use(device) or _data(device, descriptor, content.is_ours)
    why, remedy = obstacle or ("", "")
    facts = (device.size_bytes, device.sector_bytes, device.is_multipath, device.wwid)
    return DeviceReport(device.shown, *facts, damaged_group, remains, group, why, remedy)


def _former_group(device: Device, archives: Path) -> tuple[str | None, bool]:
    """Return the group that was on a device, or under its partition table, and if it has remains."""
    last_seen = None
    for one in dict.fromkeys((device, device.whole())):
        with direct_io.explained(one.path, f"cannot read {one.shown}") as descriptor:
            if remains := physical_volume.surviving(descriptor, one.size_bytes):
                return remains.uuid, True
        last_seen = last_seen or group_last_seen_on(archives, one)
    return last_seen, False


def other_use(device: Device) -> str:
    """Return what a pool's device has got since, apart from an empty partition table."""
    if partitions := device.partitions():
        return f"it has the partitions {', '.join(partitions[:8])}"
    if holders := [one.shown for one in device.holders() if not one.is_private]:
        return f"it is in use by {', '.join(holders[:8])}"
    if place := device.mount_point():
        return f"it is mounted at {place}"
    with direct_io.explained(device.path, f"cannot read {device.shown}") as descriptor:
        kinds = _signatures(device, descriptor) - _PARTITION_TABLES
        if physical_volume.has_our_label(descriptor):
            kinds.discard("LVM2_member")
    return f"it holds {_describe(kinds)}" if kinds else ""


def _unsuitability(devices: Devices, device: Device) -> tuple[str, str] | None:
    if (above := device.multipath_above()) is not None:
        return f"it is a single path of {above.shown}", f"use {above.shown}"
    if device.wwid and not device.is_multipath:
        for other in devices.candidates():
            if other != device and other.wwid == device.wwid:
                return (
                    f"it is a single path of a LUN that is also {other.shown}",
                    "set up multipath-tools, and use the device that multipath -ll lists",
                )
    if device.is_private:
        return "it is a volume of a pool, or an inner part of another LVM volume", _ANOTHER
    if device.is_read_only:
        return "it is read-only", "let the array present it as writable"
    if device.size_bytes < MIN_DEVICE_BYTES:
        return f"it is smaller than {MIN_DEVICE_BYTES >> 20} MiB", _ANOTHER
    if device.sector_bytes > direct_io.BLOCK_BYTES:
        return f"its sectors are larger than {direct_io.BLOCK_BYTES} bytes", _ANOTHER
    return None


def _use(device: Device) -> tuple[str, str] | None:
    if place := device.mount_point():
        return f"it is mounted at {place}", _ANOTHER
    with contextlib.suppress(FileNotFoundError):
        if str(device.path) in Path("/proc/swaps").read_text("latin-1").split():
            return "it is in use as swap space", _ANOTHER
    if partitions := device.partitions():
        return f"it has the partitions {', '.join(partitions[:8])}", _ERASE
    if holders := device.holders():
        return f"it is in use by {', '.join(holder.shown for holder in holders[:8])}", _ANOTHER
    try:
        # This also finds mounts in other namespaces.
        os.close(os.open(device.path, os.O_RDONLY | os.O_EXCL | os.O_CLOEXEC))
    except OSError as exc:
        if exc.errno != errno.EBUSY:
            raise
        return "the kernel or a program is using it exclusively", _ANOTHER
    return None


def _signatures(device: Device, descriptor: int) -> set[str]:
    # wipefs reads through the page cache, which may be older than another host's writes.
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    argv = ["wipefs", "--no-act", "--noheadings", "--output", "TYPE", str(device.path)]
    done = commands.run(argv, WIPEFS_SECONDS)
    if done.status:
        raise VmUnavailableError(
            f"cannot tell what {device.shown} holds",
            why=done.errors.strip()[-300:],
            remedy=f"check the device with wipefs --no-act {device.shown}",
        )
    return set(done.output.split())


def _describe(kinds: set[str]) -> str:
    return " and ".join(sorted({_SIGNATURES.get(one, f"a signature of {one}") for one in kinds}))


def _data(device: Device, descriptor: int, is_begun: bool) -> tuple[str, str] | None:
    if kinds := _signatures(device, descriptor) - ({"LVM2_member"} if is_begun else set()):
        return f"it holds {_describe(kinds)}", _ERASE
    ends = {"end": device.size_bytes - BLANK_BYTES} | ({} if is_begun else {"start": 0})
    for place, offset in ends.items():
        if not direct_io.is_zero(direct_io.read(descriptor, offset, BLANK_BYTES)):
            return f"it holds data of an unknown kind at its {place}", _ERASE
    return None
