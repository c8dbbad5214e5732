"""Fits a VM's record to its volumes, when the node that had the VM cannot roll back its last task.

Nothing is written or deleted here. Tasks record a volume before the guest writes to it, so the volumes are
further than the record only after a resize, or where the record could not be saved.
"""

from __future__ import annotations

import posixpath

from novacron.orchestration.vms.trash.entries import without_snapshot
from novacron.text import readable
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.transfer import owned_pools
from novacron.vm.storage.volumes import Volume, volumes_of

Tree = dict[str, str]
"""Each volume of a VM in one pool, with its backing volume."""


async def settle(pools: Pools, vm: Vm) -> tuple[Vm, list[str]]:
    """*vm* as its volumes are, and a sentence for each difference.

    Raises VmError: a pool is absent, or it is not clear which volume holds a disk.
    """
    await pools.require_present(owned_pools(vm))
    trees = {pool: await driver_for(pools, pool).list_volumes(vm.id) for pool in owned_pools(vm)}
    named, notes, disks = volumes_of(vm), [], []
    for disk in vm.disks:
        if disk.kind == "disk":
            file = _top_volume(vm, disk, trees[disk.pool], named)
            size_bytes = (await driver_for(pools, disk.pool).info(file)).size_bytes
            if file != disk.file:
                notes.append(f"its disk {disk.name} continues on the newer overlay {file}")
            if size_bytes > disk.size_bytes:
                notes.append(f"its disk {disk.name} had been resized to {readable(size_bytes)}")
            size_bytes = max(size_bytes, disk.size_bytes)
            disk = disk.model_copy(update={"file": file, "size_bytes": size_bytes})
        disks.append(disk)
    vm = vm.model_copy(update={"disks": tuple(disks)})
    for snapshot in vm.snapshots:
        alone = volumes_of(vm.model_copy(update={"snapshots": (snapshot,)}))
        if gone := sorted(one.name for one in alone if one.name not in trees[one.pool]):
            notes.append(f"its snapshot {snapshot.name} is lost, because {gone[0]} is missing")
        # No export reads a temporary one any more, and it would keep overlays from being merged.
        if gone or snapshot.temporary:
            vm = without_snapshot(vm, snapshot.id)
    named |= volumes_of(vm)
    notes += [
        f"no disk uses {name} in the pool {pool}; see `novacron pool check`"
        for pool, tree in sorted(trees.items())
        for name in _leaves(tree)
        if Volume(pool, name) not in named
    ]
    return vm, notes


def _leaves(tree: Tree) -> list[str]:
    return sorted(tree.keys() - set(tree.values()))


def _top_volume(vm: Vm, disk: Disk, tree: Tree, named: set[Volume]) -> str:
    """The volume with the guest's last writes. An overlay also shows all that was written below it, so
    taking an unused one loses nothing."""
    unknown = [name for name in _leaves(tree) if Volume(disk.pool, name) not in named]
    if disk.file in tree:
        tops = [name for name in unknown if disk.file in _chain(tree, name)] or [disk.file]
    else:
        tops = [name for name in unknown if posixpath.basename(name).startswith(f"{disk.name}_")]
    if len(tops) == 1:
        return tops[0]
    raise VmUnavailableError(
        f"cannot tell which volume holds the disk {disk.name} of {vm.name}",
        why=f"it may be any of {', '.join(tops)} in the pool {disk.pool}"
        if tops
        else f"the pool {disk.pool} lacks {disk.file}",
        remedy="move the files that are not needed out of the pool"
        if tops
        else f"copy it back from a backup, or give the VM up: novacron vm recover {vm.name} --forget",
    )


def _chain(tree: Tree, name: str) -> set[str]:
    found: set[str] = set()
    while name and name not in found:
        found.add(name)
        name = tree.get(name, "")
    return found
