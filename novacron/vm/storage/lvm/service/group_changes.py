"""Handlers that make, label, grow and remove a group."""

from __future__ import annotations

import os
import secrets
import shutil
from typing import Any

from novacron.durable import make_directory
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.service import (
    area_writes,
    commands,
    direct_io,
    inspection,
    locks,
    metadata,
    physical_volume,
    tags,
)
from novacron.vm.storage.lvm.service.devices import SECTOR_BYTES
from novacron.vm.storage.lvm.service.host import Call
from novacron.vm.storage.lvm.service.lvm_commands import Lvm, changing, repeated
from novacron.vm.storage.lvm.service.messages import (
    EXTENT_BYTES,
    GrowGroup,
    LabelGroup,
    MakeGroup,
    RemoveGroup,
)
from novacron.vm.storage.lvm.service.metadata import Area, Metadata
from novacron.vm.storage.lvm.service.physical_volume import HEAD_BYTES


def make_group(call: Call, request: MakeGroup) -> dict[str, Any]:
    commands.require("lvm")
    stored = [tags.OURS, *tags.encode(request.labels)]
    devices = call.host.devices
    device = devices.resolve(request.device)
    if device.is_multipath:
        stored.append(tags.ON_MULTIPATH)
    directory = call.host.directory / "devices" / device.name
    make_directory(directory)
    with locks.file_held(directory / "changing", "LVM command") as lock:
        report = inspection.inspect(devices, device, call.host.archives)
        if report.obstacle or report.group:
            raise VmConflictError(
                f"cannot make a volume group on {device.shown}",
                why=report.obstacle or f"it already holds NovaCron's group {report.group}",
                remedy=report.remedy or "add the pool again to use that group",
            )
        lvm, path = Lvm(call, device, directory, lock), str(device.path)
        lvm.run(
            "pvcreate",
            # Forced, for the label that an interrupted attempt has left.
            *("--force", "--force", "--yes", "--norestorefile"),
            f"--uuid={physical_volume.new_uuid()}",
            f"--metadatasize={physical_volume.area_bytes_for(device.size_bytes)}b",
            *("--pvmetadatacopies=2", f"--dataalignment={EXTENT_BYTES}b", path),
        )
        lvm.run(
            "vgcreate",
            *("--setautoactivation=n", f"--physicalextentsize={EXTENT_BYTES}b"),
            *repeated("--addtag", stored),
            *(f"novacron_{secrets.token_hex(6)}", path),
        )
        uuid = inspection.inspect(devices, device, call.host.archives).group
    if uuid is None:
        raise VmUnavailableError(
            f"the new volume group on {device.shown} has vanished",
            why="another host may be writing to the device",
            remedy="check which hosts use the LUN",
        )
    group = call.host.group(uuid)
    group.remember(device)
    return group.state(group.read())._asdict()


def label_group(call: Call, request: LabelGroup) -> dict[str, Any]:
    group = call.host.group(request.group)
    labels = tags.encode(request.labels)
    with changing(call, request.group, request.if_sequence) as (lvm, found):
        old, new = set(found.stored_tags), {*tags.without_nodes(found.stored_tags), *labels}
        if new != old:
            changes = [*repeated("--addtag", new - old), *repeated("--deltag", old - new)]
            lvm.run("vgchange", *changes, found.name)
        return group.state(group.read())._asdict()


def grow_group(call: Call, request: GrowGroup) -> dict[str, Any]:
    group = call.host.group(request.group)
    group.rescan()
    with changing(call, request.group) as (lvm, found):
        available = lvm.device.size_bytes
        size = available if request.device_bytes is None else request.device_bytes
        if size > available:
            raise VmInvalidError(
                f"cannot grow the volume group to {size} bytes",
                why=f"{lvm.device.shown} has {available}",
                remedy="grow the LUN on the array first",
            )
        size -= size % lvm.device.sector_bytes
        count, second = physical_volume.layout_for(found, size)
        if count > found.extent_count:
            call.check_client()
            _relabel(lvm, found._replace(device_bytes=size), second)
            text = metadata.with_settings(found, dev_size=size // SECTOR_BYTES, pe_count=count)
            lvm.commit(found.name, text)
        return group.state(group.read())._asdict()


def _relabel(lvm: Lvm, found: Metadata, second: Area | None) -> None:
    """Move the second area to the device's new end, and leave zeros in the extents that it frees."""
    what = f"cannot write to {lvm.device.shown}"
    with direct_io.explained(lvm.device.path, what, os.O_RDWR) as descriptor:
        if second is not None:
            area_writes.write_area(descriptor, second, found.text)
        area_writes.write_label(descriptor, found, second)
    if second is not None:
        # Not by the former label, which an interrupted attempt has replaced.
        end = found.offset_of(found.extent_count)
        lvm.zero([(end, min(second.length + 2 * EXTENT_BYTES, second.offset - end))])


def remove_group(call: Call, request: RemoveGroup) -> dict[str, Any]:
    with changing(call, request.group) as (lvm, found):
        if found.volumes:
            raise VmConflictError(
                f"cannot remove the volume group {found.name}",
                why=f"it has {len(found.volumes)} logical volumes, in use or not yet wiped",
                remedy="delete what the pool holds, and wait until it is wiped",
            )
        call.host.mappings(request.group).unmap(None)
        lvm.run("vgremove", found.name)
        # The label goes last: until then, the device counts as one whose group is half made.
        lvm.zero((area.offset, area.length) for area in filter(None, [found.second_area]))
        lvm.zero([(HEAD_BYTES, found.data_offset - HEAD_BYTES), (0, HEAD_BYTES)])
    call.host.group(request.group).forget_device()
    shutil.rmtree(call.host.group(request.group).archive.directory, ignore_errors=True)
    shutil.rmtree(call.host.state / "wiped" / request.group, ignore_errors=True)
    return {}


HANDLERS = {
    MakeGroup: make_group,
    LabelGroup: label_group,
    GrowGroup: grow_group,
    RemoveGroup: remove_group,
}
