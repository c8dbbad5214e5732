"""Moves a small overlay onto the LV of a discarded volume; see ``novacron.vm.storage.reuse``."""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from typing import Final

from novacron.vm.errors import VmConflictError
from novacron.vm.storage import direct_io
from novacron.vm.storage.images import extents
from novacron.vm.storage.lvm import allocation, chains, disks, sizes, stored_files
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.service.messages import EXTENT_BYTES

SMALL_BYTES: Final = EXTENT_BYTES
"""The tables of an empty overlay of the largest disk take little more than 1 MiB."""


async def create_small_overlay(
    group: Group, name: str, backing: str, size_bytes: int, old: str
) -> None:
    await allocation.grow(group, await group.get(old), sizes.lv_bytes(size_bytes))
    async with allocation.creating(group, name, SMALL_BYTES, "qcow2") as lv:
        await disks.fill(group, lv, size_bytes, backing=backing, what="create a new overlay")
    await chains.read_device(group, await group.get(name))


async def move_overlay(group: Group, name: str, old: str) -> None:
    """Copy the overlay's LV to the start of the other, and then swap them in one commit.

    Behind the copy, the LV keeps the discarded clusters. No table refers to them, and QEMU fills a
    cluster before one does.
    """
    if (target := (await group.index()).volumes.get(old)) is None:
        return
    source = await group.get(name)

    def copy(path: Path, offset: int, length: int, device: int) -> None:
        with direct_io.opened(path) as small:
            direct_io.write(device, direct_io.read(small, length, offset), offset)
        os.fdatasync(device)

    if source.size_bytes >= target.size_bytes:  # It has grown by itself meanwhile.
        await allocation.free_named(group, [old])
        return
    async with group.opened([source, target]) as [path, _]:
        for piece in extents.split(0, source.size_bytes, stored_files.STEP_BYTES):
            await group.write(target, partial(copy, path, *piece))
        async with group.changing() as change:
            found = change.index.volumes
            if (found.get(name), found.get(old)) == (source, target):
                await change.commit({target.name: source.tags}, [source])
            elif old in found:
                raise VmConflictError(
                    f"cannot move {name}", why="it has changed meanwhile", remedy="try again"
                )
    await chains.read_device(group, await group.get(name))
