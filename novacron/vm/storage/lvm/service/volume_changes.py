"""Handlers that create, grow and retag volumes, each in one commit of the metadata."""

from __future__ import annotations

import secrets
from typing import Any

from novacron.vm.errors import VmCapacityError, VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.service import extents, metadata, tags, wiping
from novacron.vm.storage.lvm.service.groups import own_volume
from novacron.vm.storage.lvm.service.host import Call
from novacron.vm.storage.lvm.service.lvm_commands import Lvm, changing, repeated
from novacron.vm.storage.lvm.service.messages import (
    EXTENT_BYTES,
    MAX_CHANGED_AT_ONCE,
    MAX_VOLUMES,
    Create,
    Grow,
    Retag,
)
from novacron.vm.storage.lvm.service.metadata import Metadata, Run


def create(call: Call, request: Create) -> dict[str, Any]:
    stored = [tags.OURS, *tags.encode(request.tags)]
    count = _extent_count(request.size_bytes)
    name = f"nc{secrets.token_hex(12)}"
    with changing(call, request.group, request.if_sequence) as (lvm, found):
        if len(found.volumes) >= MAX_VOLUMES:
            raise VmCapacityError(
                f"the volume group {found.name} cannot hold another volume",
                why=f"it has {MAX_VOLUMES}, which is the limit",
                remedy="delete snapshots, empty the trash, or add another pool",
            )
        runs = _allocate(found, count)
        # Before the volume exists, so that no kill leaves one that begins with a foreign header.
        # LVM decides which run comes first.
        lvm.zero((found.offset_of(run.first), EXTENT_BYTES) for run in runs)
        lvm.run(
            "lvcreate",
            *("--activate=n", "--zero=n", "--wipesignatures=n"),
            *("--setactivationskip=y", "--setautoactivation=n"),
            *(f"--name={name}", f"--extents={count}", *repeated("--addtag", stored)),
            *(found.name, _on_device(lvm, runs)),
        )
        return own_volume(call.host.group(request.group).read(), name)._asdict()


def grow(call: Call, request: Grow) -> dict[str, Any]:
    count = _extent_count(request.size_bytes)
    with changing(call, request.group, request.if_sequence) as (lvm, found):
        volume = own_volume(found, request.name)
        if (more := count - volume.size_bytes // EXTENT_BYTES) > 0:
            runs = found.volumes[volume.name].runs
            where = _on_device(lvm, _allocate(found, more, runs[-1] if runs else None))
            lvm.run("lvextend", f"--extents={count}", f"{found.name}/{volume.name}", where)
            volume = own_volume(call.host.group(request.group).read(), volume.name)
    mappings = call.host.mappings(request.group)
    if volume.name in mappings.names():
        mappings.map([volume.name])
    return volume._asdict()


def retag(call: Call, request: Retag) -> dict[str, Any]:
    names = [*request.tags, *request.free]
    if len(names) > MAX_CHANGED_AT_ONCE or not request.tags.keys().isdisjoint(request.free):
        raise VmInvalidError(
            "cannot change the tags of these volumes",
            why=f"there are more than {MAX_CHANGED_AT_ONCE}, or one is both kept and freed",
            remedy="change fewer at once",
        )
    with changing(call, request.group, request.if_sequence) as (lvm, found):
        new = {}
        for name, wanted in request.tags.items():
            own_volume(found, name)
            new[name] = [*tags.without_nodes(found.volumes[name].stored_tags), *tags.encode(wanted)]
        for name in request.free:
            if own_volume(found, name, or_freed=True).wiper != request.wiper:
                wiping.forget_progress(call, request.group, name)
            new[name] = tags.freed_for(request.wiper)
        if not _has_tags(found, new):
            # lvchange would commit each volume by itself.
            lvm.commit(found.name, metadata.with_tags(found, new))
            if not _has_tags(call.host.group(request.group).read(), new):
                raise VmUnavailableError(
                    f"the volume group {found.name} has not kept a change of tags",
                    why="another host or program may be changing it",
                    remedy="run novacron pool check",
                )
    return {}


def _has_tags(found: Metadata, wanted: dict[str, list[str]]) -> bool:
    return all(
        name in found.volumes and set(found.volumes[name].stored_tags) == set(stored)
        for name, stored in wanted.items()
    )


def _extent_count(size_bytes: int) -> int:
    if not 0 < size_bytes < 2**63:
        raise VmInvalidError(
            "a logical volume cannot have that size", remedy="give a positive size"
        )
    return -(-size_bytes // EXTENT_BYTES)


def _allocate(found: Metadata, count: int, follows: Run | None = None) -> list[Run]:
    free = extents.free_runs(found)
    runs = extents.choose(free, count, follows)
    if runs is None:
        freed = found.freed_bytes
        free_bytes = sum(run.length for run in free) * EXTENT_BYTES
        raise VmCapacityError(
            f"the volume group {found.name} is full",
            why=f"{count * EXTENT_BYTES >> 20} MiB are needed and {free_bytes >> 20} MiB are free"
            + (f"; {freed >> 20} MiB more will be once they are wiped" if freed else ""),
            remedy="delete snapshots, empty the trash, or grow the LUN",
        )
    return runs


def _on_device(lvm: Lvm, runs: list[Run]) -> str:
    ranges = (f"{run.first}-{run.first + run.length - 1}" for run in runs)
    return ":".join([str(lvm.device.path), *ranges])


HANDLERS = {Create: create, Grow: grow, Retag: retag}
