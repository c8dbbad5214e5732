"""The layers of a machine's disks: which file stands on which, and which of them nobody needs.

Taking a snapshot puts an empty layer on each disk, and what it stands on is written no more. A layer
that no disk and no snapshot names any more is merged into its neighbour, so that chains stay short;
one that several others stand on stays, since they share it.
"""

from __future__ import annotations

import contextlib
import os
import struct
from collections.abc import Collection, Mapping
from pathlib import Path

import trio

from novacron.record import Record
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pool
from novacron.vm.storage.volumes import directory_of

_HEADER = struct.Struct(">4sIQI")
"""The header of a qcow2 file: its magic, version, and where the name of the file below it stands."""
LONGEST_NAME = 1023


class Layer(Record):
    """A file, relative to its pool."""

    pool: str
    file: str


class Removal(Record):
    """Nobody needs *layer*, and nothing stands on it."""

    layer: Layer


class Merge(Record):
    """Nobody needs *layer* but *upper*, which alone stands on it."""

    layer: Layer
    upper: Layer


def needed(machine: Vm) -> set[Layer]:
    """The layers that the machine's disks write to, and those of its snapshots."""
    found = {Layer(disk.pool, disk.file) for disk in machine.disks if disk.kind == "disk"}
    for snapshot in machine.snapshots:
        disks = (snapshot.hardware or machine).disks
        pools = {disk.id: disk.pool for disk in disks}
        found |= {Layer(pools[id], file) for id, file in snapshot.disks.items() if id in pools}
    return found


def next_step(
    below: Mapping[Layer, Layer | None], kept: Collection[Layer], gone: Collection[Layer]
) -> Removal | Merge | None:
    """The next merge or removal that reduces the layers *below* (each with its backing layer) to those
    *kept*.

    Only what is *gone* is removed with what it alone shows. All else is merged, which loses nothing
    even where the records are wrong. Pure.
    """
    above: dict[Layer, list[Layer]] = {layer: [] for layer in below}
    for layer, lower in below.items():
        if lower in above:
            above[lower].append(layer)
    for layer in sorted(above):
        if layer in gone and layer not in kept and not above[layer]:
            return Removal(layer)
    for layer in sorted(above):
        if layer not in kept and len(above[layer]) == 1:
            upper = above[layer][0]
            if upper in kept or len(above[upper]) > 1:
                return Merge(layer, upper)
    return None


async def read_layers(pool: Pool, machine: str) -> dict[Layer, Layer | None]:
    """The layers of the machine with this id in *pool*, each with the one it stands on; None: it stands
    on nothing, or on an image."""
    return await trio.to_thread.run_sync(_read, pool, directory_of(machine))


def _read(pool: Pool, directory: str) -> dict[Layer, Layer | None]:
    try:
        names = sorted(os.listdir(pool.place(directory)))
    except FileNotFoundError:
        return {}
    found: dict[Layer, Layer | None] = {}
    for name in names:
        if name.endswith(".qcow2"):
            lower = backing_name(pool.place(directory) / name)
            inside = lower.rpartition("/")[0] in ("", f"../../{directory}")
            file = f"{directory}/{lower.rpartition('/')[2]}"
            found[Layer(pool.name, f"{directory}/{name}")] = (
                Layer(pool.name, file) if lower and inside else None
            )
    return found


async def standing_on(pool: Pool, file: str) -> list[str]:
    """Ids of the machines, also of other nodes that mount *pool*, whose disks there stand on *file*."""

    def look() -> list[str]:
        found = set()
        for path in (*pool.machines.glob("*/*.qcow2"), *pool.path.glob("trash/*/*.qcow2")):
            with contextlib.suppress(FileNotFoundError, struct.error):
                if backing_name(path) == f"../../{file}":
                    found.add(path.parent.name)
        return sorted(found)

    return await trio.to_thread.run_sync(look)


def backing_name(path: Path) -> str:
    """The file below, as the qcow2 file *path* names it; empty: it stands on nothing. Blocks."""
    with open(path, "rb") as file:
        magic, _, offset, length = _HEADER.unpack(file.read(_HEADER.size))
        if magic != b"QFI\xfb" or not offset or length > LONGEST_NAME:
            return ""
        file.seek(offset)
        return file.read(length).decode(errors="surrogateescape")
