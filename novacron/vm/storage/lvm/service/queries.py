"""Handlers that write nothing to a device, and so need no turn."""

from __future__ import annotations

from typing import Any

from novacron import __version__
from novacron.vm.errors import VmInvalidError
from novacron.vm.storage.lvm.service import commands, inspection, messages
from novacron.vm.storage.lvm.service.host import Call
from novacron.vm.storage.lvm.service.messages import MAX_MAPPED_AT_ONCE, Status
from novacron.vm.storage.lvm.service.origins import ListOutdated, Remap


def ping(call: Call, request: messages.Ping) -> dict[str, Any]:
    present = {
        "lvm2": commands.is_installed("lvm"),
        "wipefs": commands.is_installed("wipefs"),
        "device-mapper": call.host.mapper.is_available(),
    }
    return Status(__version__, tuple(name for name in present if not present[name]))._asdict()


def read_activity(call: Call, request: messages.ReadActivity) -> dict[str, Any]:
    return call.host.group(request.group).activity()._asdict()


def inspect(call: Call, request: messages.Inspect) -> dict[str, Any]:
    devices = call.host.devices
    device = devices.resolve(request.device)
    return inspection.inspect(devices, device, call.host.archives)._asdict()


def read_state(call: Call, request: messages.ReadState) -> dict[str, Any]:
    group = call.host.group(request.group)
    return group.state(group.read())._asdict()


def rescan(call: Call, request: messages.Rescan) -> dict[str, Any]:
    group = call.host.group(request.group)
    group.rescan()
    return group.state(group.read())._asdict()


def list_volumes(call: Call, request: messages.ListVolumes) -> dict[str, Any]:
    group = call.host.group(request.group)
    found = group.read()
    result = {"state": group.state(found)._asdict(), "version": found.version}
    if request.known == found.version:
        return result
    known = group.recent.get(request.known)
    before = known or {}
    now = found.views
    return result | {
        "whole": known is None,
        "changed": [view._asdict() for name, view in now.items() if before.get(name) != view],
        "removed": list(before.keys() - now.keys()),
    }


def map_volumes(call: Call, request: messages.Map | Remap) -> dict[str, Any]:
    if len(request.names) > MAX_MAPPED_AT_ONCE:
        raise VmInvalidError(
            f"cannot map more than {MAX_MAPPED_AT_ONCE} volumes at once", remedy="delete snapshots"
        )
    mappings = call.host.mappings(request.group)
    paths = mappings.map(request.names, follow=isinstance(request, Remap))
    return {"paths": list(map(str, paths)), "left_behind": mappings.left_behind(request.names)}


def unmap(call: Call, request: messages.Unmap) -> dict[str, Any]:
    return {"open": call.host.mappings(request.group).unmap(request.names)}


def list_mapped(call: Call, request: messages.ListMapped) -> dict[str, Any]:
    mappings = call.host.mappings(request.group)
    return {"mapped": {name: mappings.is_open(name) for name in mappings.names()}}


def list_outdated(call: Call, request: ListOutdated) -> dict[str, Any]:
    return {"names": call.host.mappings(request.group).outdated()}


HANDLERS = {
    messages.Ping: ping,
    messages.ReadActivity: read_activity,
    messages.Inspect: inspect,
    messages.ReadState: read_state,
    messages.Rescan: rescan,
    messages.ListVolumes: list_volumes,
    messages.Map: map_volumes,
    Remap: map_volumes,
    messages.Unmap: unmap,
    messages.ListMapped: list_mapped,
    ListOutdated: list_outdated,
}
