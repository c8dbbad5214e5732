"""Volumes that are no disks: images, saved memory, UEFI variables and TPM state.

Two checksummed slots at the start of the LV say where the bytes are. To replace a small file, the
node writes the new bytes beside the old ones and then the slot, so it needs no turn. The bytes have
no checksum, because QEMU writes UEFI variables in place. It could write the slots too, so they
never lead outside the LV.
"""

from __future__ import annotations

import os
import struct
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from novacron.units import KIB, MIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.storage import device_chains, direct_io
from novacron.vm.storage.direct_io import BLOCK_BYTES, round_up
from novacron.vm.storage.findings import RESTORE_HINT
from novacron.vm.storage.images import extents
from novacron.vm.storage.images.formats import SECTOR_BYTES
from novacron.vm.storage.lvm import allocation
from novacron.vm.storage.lvm.group import Device, Group
from novacron.vm.storage.lvm.index import LAYOUT, name_of
from novacron.vm.storage.lvm.service.messages import Volume as Lv
from novacron.vm.storage.lvm.slots import Slots

DATA_OFFSET: Final = 64 * KIB
MAX_SMALL_BYTES: Final = 128 * MIB
STEP_BYTES: Final = 8 * MIB
ZERO_STEP_BYTES: Final = 64 * MIB
_HEADER: Final = Slots(1, 0)
_EXTENT: Final = struct.Struct(">QQ")


def write_extent(device: int, lv: Lv, offset: int, length: int) -> None:
    """Make the bytes durable, and then the file's content. Blocks."""
    os.fdatasync(device)
    _HEADER.write(device, lv.name, 0, _EXTENT.pack(offset, length))


def _read_extent(device: int, lv: Lv) -> tuple[int, int] | None:
    content = _HEADER.read(device, lv.name, 0) if lv.tags.get(LAYOUT) == "file" else b""
    if len(content) != _EXTENT.size:
        return None
    offset, length = _EXTENT.unpack(content)
    is_inside = DATA_OFFSET <= offset <= os.lseek(device, 0, os.SEEK_END) - length
    return (offset, length) if is_inside and not offset % BLOCK_BYTES else None


def _broken_error(group: Group, lv: Lv, why: str = "") -> VmInvalidError:
    return VmInvalidError(
        f"cannot read volume {name_of(lv)} of pool {group.name}",
        why=why or "it was not written to its end, or its header is corrupt",
        remedy=RESTORE_HINT,
    )


async def read_device(group: Group, lv: Lv) -> Device:
    """Map a file and find its bytes. Raises VmInvalidError."""
    async with group.opened([lv], claim=False) as [path]:
        if (extent := await group.read(lv, partial(_read_extent, lv=lv))) is None:
            raise _broken_error(group, lv)
    device = group.devices[name_of(lv)] = Device(lv, path, None, extent)
    return device


def node_of(device: Device, format: str) -> dict[str, Any]:
    offset, length = device.extent
    window = {"offset": offset, "size": round_up(length, SECTOR_BYTES)}
    node = {"driver": "raw", **window, "file": device_chains.device_node(device.path)}
    # An image's header was checked when it was imported, and names no other file.
    return node if format == "raw" else {"driver": format, "file": node, "backing": None}


async def read_small(group: Group, lv: Lv, offset: int = 0, length: int | None = None) -> bytes:
    """Read a small file, or a small part of any."""

    def read_content(device: int) -> bytes:
        if (extent := _read_extent(device, lv)) is None:
            raise _broken_error(group, lv)
        count = extent[1] if length is None else max(0, min(length, extent[1] - offset))
        if count > MAX_SMALL_BYTES:
            raise _broken_error(group, lv, f"{count} bytes are too many for a state file")
        return direct_io.read(device, count, extent[0] + offset)

    async with group.opened([lv]):
        return await group.read(lv, read_content)


async def write_small(group: Group, name: str, content: bytes) -> None:
    """Create or atomically replace a small file. One that keeps its length needs no turn."""
    length = round_up(len(content), DATA_OFFSET)

    def write_beside(lv: Lv, device: int) -> bool:
        start, old_length = _read_extent(device, lv) or (lv.size_bytes, 0)
        is_below = DATA_OFFSET + length <= start
        offset = DATA_OFFSET if is_below else round_up(start + old_length, DATA_OFFSET)
        if offset + length > lv.size_bytes:
            return False
        direct_io.write(device, content, offset)
        write_extent(device, lv, offset, len(content))
        return True

    old = (await group.index()).volumes.get(name)
    is_file = old is not None and old.tags.get(LAYOUT) == "file"
    if not (old and is_file and await group.write(old, partial(write_beside, old))):
        size_bytes = DATA_OFFSET + 2 * length
        async with allocation.creating(group, name, size_bytes, "file", replace=True) as lv:
            await group.write(lv, partial(write_beside, lv))
    await read_device(group, await group.get(name))


async def fill(group: Group, lv: Lv, path: Path) -> None:
    """Make the file *path* of this host the content of a new LV."""
    length = await copy_file(group, lv, path, DATA_OFFSET, BLOCK_BYTES)
    await group.write(lv, lambda device: write_extent(device, lv, DATA_OFFSET, length))


async def copy_file(group: Group, lv: Lv, path: Path, start: int, unit_bytes: int) -> int:
    """Copy a file to *start* on an LV, padded with zeros to *unit_bytes*; return its length."""

    def find_data() -> tuple[int, list[extents.Extent]]:
        with open(path, "rb", 0) as file:
            size_bytes = os.fstat(file.fileno()).st_size
            return size_bytes, extents.find_data(file.fileno(), size_bytes)

    def copy(target: Path, offset: int, length: int) -> None:
        with open(path, "rb", 0) as file, direct_io.opened(target, writing=True) as device:
            direct_io.write(device, os.pread(file.fileno(), length, offset), start + offset)

    def zero(target: Path, offset: int, length: int) -> None:
        with direct_io.opened(target, writing=True) as device:
            direct_io.write_zeros(device, length, start + offset)

    size_bytes, data = await trio.to_thread.run_sync(find_data)
    async with group.opened([lv]) as [target]:
        done = 0
        for offset, length in [*data, (round_up(size_bytes, unit_bytes), 0)]:
            # Extents that were never used hold whatever the LUN did before it became a pool.
            for piece in extents.split(done, offset - done, ZERO_STEP_BYTES):
                await group.in_thread(partial(zero, target, *piece))
            for piece in extents.split(offset, length, STEP_BYTES):
                await group.in_thread(partial(copy, target, *piece))
            done = round_up(offset + length)
        await group.write(lv, os.fdatasync)
    return size_bytes
