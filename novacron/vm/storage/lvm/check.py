"""Compares a group's volumes and backing chains with the node's records."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from typing import Final

from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.backup_chains import UNCOPIED, restoring_disks
from novacron.vm.storage.directory.merging import plan_merges
from novacron.vm.storage.findings import RESTORE_HINT, TRASH_HINT, Finding
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.lvm import chains, stored_files, wiping
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.index import DIRECTORY_MARKER, Index, is_disk, name_of
from novacron.vm.storage.trash import TRASH, trashed_vm_directory
from novacron.vm.storage.volumes import device_state_files, directory_of, other_files, volumes_of

_IMAGE_HINT: Final = "delete the image and import it again; disks made from it are unharmed"
_MERGE_HINT: Final = "`novacron pool check --repair` merges it"
_UNFINISHED_HINT: Final = f"the node frees it within minutes, or {TRASH_HINT}"


async def compare(group: Group, vms: Sequence[Vm], images: Sequence[Image]) -> list[Finding]:
    """A freed LV is no finding: its wipe resumes by itself."""
    index, pool, found = await group.index(), group.name, []
    for lv in wiping.abandoned(group, index):
        summary = "an interrupted operation has left this volume unfinished"
        found.append(Finding(pool, "orphan", name_of(lv), "", summary, _UNFINISHED_HINT))
    for vm in vms:
        found += await _check_vm(group, index, vm)
    for image in images:
        if image.pool == pool:
            found += await _check_image(group, index, image)
    vm_ids, image_ids = {vm.id for vm in vms}, {image.id for image in images}
    for directory in index.subdirectories("machines"):
        if (id := posixpath.basename(directory)) not in vm_ids:
            summary = "no VM of this node owns these volumes"
            found.append(Finding(pool, "orphan", directory, id, summary, TRASH_HINT))
    for name in sorted(index.directory("images")):
        if (id := posixpath.basename(name).partition(".")[0]) not in image_ids:
            summary = "no image of this node owns this volume"
            found.append(Finding(pool, "orphan", name, id, summary, TRASH_HINT))
    return found


async def _file_bytes(group: Group, index: Index, name: str) -> int | None:
    """Return the length of a volume that is no disk; None if it is broken. Raises KeyError."""
    try:
        return (await stored_files.read_device(group, index.volumes[name])).extent[1]
    except VmInvalidError:
        return None
    except VmNotFoundError:
        raise KeyError(name) from None


async def _check_image(group: Group, index: Index, image: Image) -> list[Finding]:
    file = image_file(image)
    try:
        if await _file_bytes(group, index, file) == image.file_bytes:
            return []
    except KeyError:
        summary = f"the volume of the image {image.name} is missing"
        return [Finding(group.name, "missing", file, image.id, summary, _IMAGE_HINT)]
    summary = f"the volume of the image {image.name} does not have its {image.file_bytes} bytes"
    return [Finding(group.name, "broken", file, image.id, summary, _IMAGE_HINT)]


async def _check_vm(group: Group, index: Index, vm: Vm) -> list[Finding]:
    pool, directory = group.name, directory_of(vm.id)
    needed = {volume.name for volume in volumes_of(vm) if volume.pool == pool}
    others = other_files(vm, pool) - {disk.file for disk in vm.disks}  # A seed is on the host.
    if not needed and not others and vm.pool != pool:
        return []
    if not index.directory(directory) and any(
        one.startswith(trashed_vm_directory(vm.id, "")) for one in index.subdirectories(TRASH)
    ):
        summary = f"the volumes of {vm.name} are in the trash, but its deletion has not finished"
        remedy = f"run `novacron vm delete --trash {vm.name}`; then it can be restored from there"
        names = sorted(needed) or [directory]
        return [Finding(pool, "missing", name, vm.id, summary, remedy) for name in names]
    states = device_state_files(vm.id) & index.directory(directory).keys()
    tree: dict[str, str] = {}
    damage = [await _follow_chain(group, index, vm, name, tree) for name in sorted(needed)]
    damage += [await _check_file(group, index, vm, name) for name in sorted(others | states)]
    if found := [*dict.fromkeys(filter(None, damage))]:
        return found  # What looks unused may be the rest of a broken chain.
    for name in sorted(index.directory(directory).keys() - tree.keys() - others - states):
        if not name.endswith((f"/{DIRECTORY_MARKER}", ".scratch")):
            summary = f"no disk or snapshot of {vm.name} uses this volume"
            found.append(Finding(pool, "orphan", name, vm.id, summary, TRASH_HINT))
    if merges := plan_merges(tree, needed):
        summary = f"an overlay of a deleted snapshot of {vm.name} is not merged yet"
        found.append(Finding(pool, "unmerged", merges[0].lower, vm.id, summary, _MERGE_HINT))
    return found


async def _check_file(group: Group, index: Index, vm: Vm, name: str) -> Finding | None:
    try:
        if await _file_bytes(group, index, name) is not None:
            return None
    except KeyError:
        summary = f"a file of {vm.name} is missing"
        return Finding(group.name, "missing", name, vm.id, summary, RESTORE_HINT)
    summary = f"a file of {vm.name} has no readable header"
    return Finding(group.name, "broken", name, vm.id, summary, RESTORE_HINT)


async def _follow_chain(
    group: Group, index: Index, vm: Vm, name: str, tree: dict[str, str]
) -> Finding | None:
    """Add a disk and its backing volumes to *tree*, and report where the chain breaks."""
    visited = set()

    def broken(summary: str) -> Finding:
        return Finding(group.name, "broken", name, vm.id, summary, RESTORE_HINT)

    while name and name not in tree:
        visited.add(name)
        tree[name] = ""
        try:
            if not is_disk(lv := index.volumes[name]):
                return broken(f"a backing chain of {vm.name} leads to a volume that is no disk")
            header = chains.header_of(await chains.read_device(group, lv))
        except (KeyError, VmNotFoundError):
            summary = f"a disk or backing volume of {vm.name} is missing"
            return Finding(group.name, "missing", name, vm.id, summary, RESTORE_HINT)
        except VmInvalidError:
            return broken(f"a disk volume of {vm.name} has no readable qcow2 header")
        if header.has_external_data_file:
            return broken(f"a disk volume of {vm.name} names an external data file")
        if header.backing == UNCOPIED and any(one.file == name for one in restoring_disks(vm)):
            return None
        if (lower := chains.backing_of(name, header)) in visited:
            return broken(f"a backing chain of {vm.name} is a loop")
        if header.backing and not lower:
            return broken(f"the backing file {header.backing!r} does not belong to {vm.name}")
        tree[name], name = lower, lower
    return None
