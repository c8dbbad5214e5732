"""Handlers that list the versions of a group's metadata, and write one back.

The node names a group and a number. The text comes from this host's archive or from the device, and
goes only to the device on which the service itself has found that group.
"""

from __future__ import annotations

import os
from typing import Any

from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.service import (
    area_writes,
    commands,
    direct_io,
    extents,
    inspection,
    locks,
    metadata,
    physical_volume,
    tags,
    wiping,
)
from novacron.vm.storage.lvm.service.archive import Entry
from novacron.vm.storage.lvm.service.devices import Device
from novacron.vm.storage.lvm.service.groups import HostGroup
from novacron.vm.storage.lvm.service.host import Call
from novacron.vm.storage.lvm.service.lvm_commands import Lvm
from novacron.vm.storage.lvm.service.messages import GroupDamagedError
from novacron.vm.storage.lvm.service.metadata import Metadata
from novacron.vm.storage.lvm.service.version_messages import (
    Condition,
    Examine,
    ListVersions,
    Restore,
    SavedVersions,
    SecondArea,
    Version,
)

MAX_SEQUENCE = 2**31
TAIL_BYTES = 1024**2
"""A GPT has its backup there."""


def list_versions(call: Call, request: ListVersions) -> dict[str, Any]:
    archive = call.host.group(request.group).archive
    heads = [(head, entry) for entry in archive.entries() if (head := entry.head())]
    versions = tuple(Version(one.sequence, one.volumes, entry.saved_at()) for one, entry in heads)
    device_id = heads[0][0].device_id if heads else ""
    return SavedVersions(archive.last_sequence(), versions, device_id, archive.failure)._asdict()


def examine(call: Call, request: Examine) -> dict[str, Any]:
    group = call.host.group(request.group)
    device, (found, damage) = group.device(), _on_device(group)
    second: SecondArea = "none"
    if found is not None and found.second_area is not None:
        with direct_io.explained(device.path, f"cannot read {device.shown}") as descriptor:
            is_intact = physical_volume.has_text(descriptor, found.second_area, found.text)
        second = "intact" if is_intact else "damaged"
    last = found or _last_saved(group)
    version = Version(found.sequence, len(found.views), None) if found else None
    labels = tags.decode(last.stored_tags) if last else None
    return Condition(device.shown, damage, version, second, labels)._asdict()


def _last_saved(group: HostGroup) -> Metadata | None:
    return next(filter(None, map(Entry.load, group.archive.entries())), None)


def _on_device(group: HostGroup) -> tuple[Metadata | None, str]:
    """Return the newest version on the group's device, and the damage if there is any."""
    try:
        return group.read(), ""
    except GroupDamagedError as exc:
        damage = exc.why
    device, head = group.device(), group.archive.last_head()
    known = [head.second_area] if head and head.second_area else []
    with direct_io.explained(device.path, f"cannot read {device.shown}") as descriptor:
        found = physical_volume.surviving(descriptor, device.size_bytes, known)
    if found is not None and found.uuid != group.uuid:
        raise VmConflictError(
            f"{device.shown} no longer holds the volume group {group.uuid}",
            why=f"it has the damaged group {found.uuid} instead",
            remedy="check which LUN the array presents to this host",
        )
    return found, damage


def restore(call: Call, request: Restore) -> dict[str, Any]:
    commands.require("lvm")
    if not 0 <= request.above < MAX_SEQUENCE:
        raise VmInvalidError("cannot restore the metadata", why="its new number is out of range")
    group = call.host.group(request.group)
    device = group.device()
    with (
        locks.file_held(group.change_lock, "LVM command") as lock,
        locks.file_held(group.wipe_lock, "step of a wipe"),
    ):
        present, damage = _on_device(group)
        found = _choose(group, present, request.sequence)
        lvm = Lvm(call, device, group.directory, lock, found)
        if found is present and not damage:
            lvm.align_areas()
        else:
            _check_device(call, group, device, found)
            numbers = [request.above, *(entry.sequence for entry in group.archive.entries())]
            sequence = max(*numbers, found.sequence, present.sequence if present else 0) + 1
            # What was wiped under another version may hold data under this one.
            wiping.forget_progress(call, group.uuid)
            call.check_client()
            _write(device, found, metadata.with_settings(found, seqno=sequence))
            lvm.run("vgck", found.name)
        return group.state(group.read())._asdict()


def _choose(group: HostGroup, present: Metadata | None, sequence: int) -> Metadata:
    if present is not None and present.sequence == sequence:
        return present
    entries = (entry for entry in group.archive.entries() if entry.sequence == sequence)
    found = next(filter(None, map(Entry.load, entries)), None)
    if found is None or found.uuid != group.uuid:
        raise VmConflictError(
            f"this host has no intact copy of version {sequence} of the metadata",
            remedy="restore it on another host; `novacron pool metadata` lists who has which",
        )
    last = present or _last_saved(group) or found
    if tags.decode(found.stored_tags) != tags.decode(last.stored_tags):
        raise VmConflictError(
            f"cannot restore version {sequence} of the metadata",
            why="it would give the volume group back to its former node or cluster",
            remedy="choose a later version",
        )
    if present is not None and present.extent_count > found.extent_count:
        # An area that was left at the device's end would later pass for the current one.
        return found._replace(second_area=present.second_area)
    return found


def _check_device(call: Call, group: HostGroup, device: Device, found: Metadata) -> None:
    what = f"cannot restore the metadata on {device.shown}"
    needed = max(found.offset_of(found.extent_count), sum(found.second_area or ()))
    if device.size_bytes < needed:
        group.rescan()
    if device.size_bytes < needed:
        raise VmUnavailableError(
            what,
            why=f"the device has {device.size_bytes} of the group's {needed} bytes",
            remedy="check the LUN's size on the array",
        )
    if still_open := call.host.mappings(group.uuid).unmap(None):
        raise VmConflictError(
            what,
            why=f"a process on this host has the logical volume {still_open[0]} open",
            remedy="stop the pool's VMs, and wait for its tasks to end",
        )
    if newcomer := inspection.other_use(device):
        raise VmConflictError(
            what,
            why=f"{newcomer}, which somebody may need",
            remedy="if that is the slip which has damaged the pool, undo it as the runbook san-rescue shows",
        )


def _write(device: Device, found: Metadata, text: str) -> None:
    """One area is whole at each moment, if one was before."""
    first, second = area_writes.first_area(found), found.second_area
    what = f"cannot write to {device.shown}"
    with direct_io.explained(device.path, what, os.O_RDWR) as descriptor:
        if second is not None and physical_volume.has_text(descriptor, first, found.text):
            area_writes.write_area(descriptor, second, found.text)
        area_writes.write_area(descriptor, first, text)
        block = direct_io.BLOCK_BYTES
        tail = (device.size_bytes - TAIL_BYTES) // block * block
        if tail >= found.offset_of(max(extents.usable_count(found), _used_count(found))):
            direct_io.zero(descriptor, tail, device.size_bytes - tail)
        if second is not None:
            area_writes.write_area(descriptor, second, text)
        area_writes.write_label(descriptor, found, second)


def _used_count(found: Metadata) -> int:
    return sum(found.used[-1]) if found.used else 0


HANDLERS = {ListVersions: list_versions, Examine: examine, Restore: restore}
