"""Names, sizes and backing trees of volumes, whatever driver stores them. Pure."""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Collection, Mapping

from novacron.parsing.text import format_size
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.settings import SETTINGS
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.images.formats import MAX_DISK_BYTES

EMPTY_VOLUME_BYTES = MIB
INDEX_SUFFIX = ".index"  # of an image's page index
COMMIT_MARK_SUFFIX = (
    ".merged"  # so that a committed, unrecorded overlay is deleted even after a crash
)


class Volume(Record):
    """A disk, an overlay or a state file. Records store its name in their field ``file``."""

    pool: str
    name: str


def directory_of(vm_id: str) -> str:
    """Return the VM's directory in a pool, the prefix of its volume names."""
    return f"machines/{vm_id}"


def new_name(vm_id: str, disk_name: str, occasion: str = "") -> str:
    """Return a volume name that is never reused, so that undo steps cannot hit a later volume.

    The same *occasion*, such as a migration's id, gives the same name.
    """
    suffix = hashlib.sha256(occasion.encode()).hexdigest() if occasion else secrets.token_hex(6)
    return f"{directory_of(vm_id)}/{disk_name}_{suffix[:12]}.qcow2"


def volumes_of(vm: Vm) -> set[Volume]:
    """Return the VM's active disk volumes and those of its snapshots."""
    found = {Volume(disk.pool, disk.file) for disk in vm.disks if disk.kind == "disk"}
    for snapshot in vm.snapshots:
        pools = {disk.id: disk.pool for disk in (snapshot.hardware or vm).disks}
        found |= {Volume(pools[id], name) for id, name in snapshot.disks.items() if id in pools}
    return found


def variables_file(vm_id: str) -> str:
    """Return the pool-relative path of a VM's UEFI variables."""
    return f"{directory_of(vm_id)}/uefi-variables.fd"


def state_name(setting: str) -> str:
    """Return the name of a device's state file. It follows the setting, which a pool check knows."""
    return f"{setting}-state.bin"


def device_state_files(vm_id: str) -> set[str]:
    """Return the pool-relative paths of the state files that a VM's devices may have."""
    return {
        variables_file(vm_id),
        *(
            f"{directory_of(vm_id)}/{state_name(one)}"
            for one in SETTINGS
            if SETTINGS[one].type is bool
        ),
    }


def check_growth(current: int, size: int) -> None:
    """Raise VmInvalidError if resizing a disk from *current* to *size* bytes would shrink it."""
    if size < current:
        raise VmInvalidError(
            "cannot shrink a disk",
            why=f"the disk has {format_size(current)}; data beyond {format_size(size)} would be lost",
            remedy="add a smaller disk and copy the files in the guest",
        )


def round_disk_size(size: int, what: str) -> int:
    """Round a disk size up to whole MiB. Raises VmInvalidError if it is out of range."""
    if not 0 < size <= MAX_DISK_BYTES:
        raise VmInvalidError(
            f"cannot {what}",
            why=f"{format_size(size)} is too large" if size > 0 else "the size must be positive",
            remedy=f"use a size from {format_size(MIB)} to {format_size(MAX_DISK_BYTES)}",
        )
    return -(-size // MIB) * MIB


def clone_size(image: Image, size_bytes: int | None) -> int:
    """Return the size of a new disk from *image*. Raises VmInvalidError if that would not fit."""
    what = f"create a disk from image {image.name}"
    size = image.size_bytes if size_bytes is None else round_disk_size(size_bytes, what)
    if size < image.size_bytes:
        raise VmInvalidError(
            f"cannot {what}",
            why=f"the requested {format_size(size)} is less than the image's {format_size(image.size_bytes)}",
            remedy=f"request at least {format_size(image.size_bytes)}",
        )
    return size


def owned_pools(vm: Vm) -> set[str]:
    """Return the pools in which *vm* has its own files, as opposed to images."""
    return {volume.pool for volume in volumes_of(vm)} | {vm.pool}


def other_files(vm: Vm, pool: str) -> set[str]:
    """Return the VM's files other than disk volumes: seed, saved memory, state files."""
    files = {disk.file for disk in vm.disks if disk.kind == "seed" and disk.pool == pool}
    if vm.pool == pool:
        # By pattern, so that a new kind of file in a snapshot is never taken for an orphan.
        pattern = re.compile(rf'"({re.escape(directory_of(vm.id))}/[^"]+)"')
        for snapshot in vm.snapshots:
            files.update(pattern.findall(snapshot.model_dump_json(exclude={"disks", "hardware"})))
    return files


def overlays_of(tree: Mapping[str, str]) -> dict[str, list[str]]:
    """Map each file to its overlays, given a *tree* that maps files to backing files."""
    overlays: dict[str, list[str]] = {name: [] for name in tree}
    for name, backing in tree.items():
        if backing in overlays:
            overlays[backing].append(name)
    return overlays


def plan_deletions(
    tree: Mapping[str, str], needed: Collection[str], discarded: Collection[str]
) -> list[str]:
    """Return the *discarded* files without overlays, and the files that only they use.

    Lowest first, so that after an interruption the rest is still reachable from the top.
    """
    overlays, found = overlays_of(tree), []
    for name in sorted(discarded):
        while name in overlays and name not in needed and not overlays[name]:
            found.append(name)
            del overlays[name]
            if tree[name] in overlays:
                overlays[tree[name]].remove(name)
            name = tree[name]
    return found[::-1]
