"""Compares a Ceph pool's index and images with the node's records."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from novacron.vm.errors import VmNotFoundError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.findings import RESTORE_HINT, TRASH_HINT, Finding
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.rbd import snapshots
from novacron.vm.storage.rbd.index import Entry
from novacron.vm.storage.rbd.server import RbdServer, base_of, server_of
from novacron.vm.storage.volumes import device_state_files, directory_of, other_files, volumes_of

_IMAGE_HINT: Final = "import the image again under another name; disks made from it are unharmed"


async def compare(vms: Sequence[Vm], images: Sequence[Image], pool: Pool) -> list[Finding]:
    server, found = server_of(pool), []
    for image in (one for one in images if one.pool == pool.name):
        files = {image_file(image), base_of(image_file(image))}
        for file, what in (await _find_missing(server, files)).items():
            summary = f"{what} of image {image.name} is missing"
            found.append(Finding(pool.name, "missing", file, image.id, summary, _IMAGE_HINT))
    for vm in vms:
        found += await _check_vm(server, vm)
    return found


async def _find_missing(server: RbdServer, files: set[str]) -> dict[str, str]:
    """Return what is missing, by volume."""
    found = {}
    for file in sorted(files):
        if (entry := await server.index.find(file)) is None:
            found[file] = "the index entry for a volume"
            continue
        try:
            existing = await server.call("snapshots", entry.image)
        except VmNotFoundError:
            found[file] = f"RBD image {entry.image}"
            continue
        if entry.snapshot and entry.snapshot not in existing:
            found[file] = f"RBD snapshot {entry.image}@{entry.snapshot}"
    return found


def _missing_volume(pool: str, vm: Vm, file: str, what: str) -> Finding:
    if all(disk.file != file for disk in vm.disks):
        for one in vm.visible_snapshots():
            if file in (*one.disks.values(), *one.saved_files()):
                summary = f"snapshot {one.name} of {vm.name} cannot be restored: {what} is missing"
                remedy = f"delete it: novacron vm snapshots {vm.name} --delete {one.name}"
                return Finding(pool, "missing", file, vm.id, summary, remedy)
    return Finding(pool, "missing", file, vm.id, f"{what} of {vm.name} is missing", RESTORE_HINT)


async def _find_lost_bitmaps(
    server: RbdServer, vm: Vm, entries: Mapping[str, Entry]
) -> list[Finding]:
    """Compare the snapshots from which backups read the changes."""
    lost = await snapshots.RbdSnapshots(server).lost_bitmaps(entries)
    volumes = {
        f"{entries[name].image}@{entries[name].bitmaps[bitmap]}": name
        for name, bitmaps in lost.items()
        for bitmap in bitmaps
    }
    remedy = (
        "the next backup may read the whole disk; `novacron pool check --repair` updates the index"
    )
    found = []
    for snapshot, name in sorted(volumes.items()):
        summary = f"RBD snapshot {snapshot}, which marks a backup of {vm.name}, was removed in Ceph"
        found.append(Finding(server.pool.name, "stale", name, vm.id, summary, remedy))
    return found


async def _check_vm(server: RbdServer, vm: Vm) -> list[Finding]:
    pool = server.pool.name
    needed = {one.name for one in volumes_of(vm) if one.pool == pool}
    others = other_files(vm, pool) - {disk.file for disk in vm.disks}
    missing = await _find_missing(server, needed | others)
    entries = await server.index.list(f"{directory_of(vm.id)}/")
    found = [_missing_volume(pool, vm, file, what) for file, what in missing.items()]
    found += await _find_lost_bitmaps(server, vm, entries)
    if missing:
        return found
    obsolete = snapshots.obsolete_snapshots(snapshots.tree_of(entries), needed)
    used = needed | others | obsolete | device_state_files(vm.id)
    # A second name for a disk's image has no content of its own.
    heads = {entries[name].image for name in used & entries.keys() if not entries[name].snapshot}
    for name, entry in entries.items():
        if name not in used and entry.image and (entry.snapshot or entry.image not in heads):
            if not entry.snapshot and await server.call("watchers", [entry.image]):
                continue  # In use, or its deletion waits until Ceph drops a killed client.
            summary = f"no disk or snapshot of {vm.name} uses RBD image {entry.image}"
            found.append(Finding(pool, "orphan", name, vm.id, summary, TRASH_HINT))
    if obsolete:
        summary = f"a deleted snapshot of {vm.name} still exists in Ceph"
        remedy = "`novacron pool check --repair` deletes it"
        found.append(Finding(pool, "unmerged", min(obsolete), vm.id, summary, remedy))
    return found
