"""Matches a VM's record to its volumes when its former node cannot roll back its last task.

Nothing is written or deleted here. Tasks record a volume before the guest writes to it, so the
volumes are ahead of the record only after a resize, or if the record could not be saved.
"""

from __future__ import annotations

import posixpath

from novacron.orchestration.vms.trash.entries import without_snapshot
from novacron.parsing.text import format_size
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import COMMIT_MARK_SUFFIX, Volume, owned_pools, volumes_of

Tree = dict[str, str]
"""Each volume of a VM in one pool, with its backing volume."""


async def sync_with_volumes(pools: Pools, vm: Vm) -> tuple[Vm, list[str]]:
    """Return *vm* updated to match its volumes, and a note for each difference.

    Raises VmError: a pool is unavailable, or it is unclear which volume holds a disk.
    """
    await pools.require_present(owned_pools(vm))
    trees = {pool: await driver_for(pools, pool).list_vm_volumes(vm.id) for pool in owned_pools(vm)}
    named, notes, disks = volumes_of(vm), [], []
    for pool, tree in trees.items():
        # Since its commit the guest has written to the volume below, which it would hide.
        listed = {name for name in tree if (pool, name + COMMIT_MARK_SUFFIX) in vm.leftovers}
        for name in listed | await driver_for(pools, pool).committed_overlays(vm.id):
            if name in _top_overlays(tree) and Volume(pool, name) not in named:
                del tree[name]
    for disk in vm.disks:
        if disk.kind == "disk":
            file = _top_volume(vm, disk, trees[disk.pool], named)
            size_bytes = (await driver_for(pools, disk.pool).info(file)).size_bytes
            if disk.file not in trees[disk.pool]:
                # The volume that has taken its place may come from a restore.
                vm = vm.with_new_generation_id()
            if file != disk.file:
                notes.append(f"disk {disk.name} continues on the newer overlay {file}")
            if size_bytes > disk.size_bytes:
                notes.append(f"disk {disk.name} had been resized to {format_size(size_bytes)}")
            size_bytes = max(size_bytes, disk.size_bytes)
            disk = disk.model_copy(update={"file": file, "size_bytes": size_bytes})
        disks.append(disk)
    vm = vm.model_copy(update={"disks": tuple(disks)})
    for snapshot in vm.snapshots:
        alone = volumes_of(vm.model_copy(update={"snapshots": (snapshot,)}))
        if missing := sorted(one.name for one in alone if one.name not in trees[one.pool]):
            notes.append(f"snapshot {snapshot.name} is lost, because {missing[0]} is missing")
        # No export reads a temporary snapshot any more, and it would block overlay merges.
        if missing or snapshot.temporary:
            vm = without_snapshot(vm, snapshot.id)
    named |= volumes_of(vm)
    notes += [
        f"no disk uses {name} in pool {pool}; see `novacron pool check`"
        for pool, tree in sorted(trees.items())
        for name in _top_overlays(tree)
        if Volume(pool, name) not in named
    ]
    return vm, notes


def _top_overlays(tree: Tree) -> list[str]:
    """Return the volumes in *tree* that are no other volume's backing file."""
    return sorted(tree.keys() - set(tree.values()))


def _top_volume(vm: Vm, disk: Disk, tree: Tree, named: set[Volume]) -> str:
    """Return the volume with the guest's latest writes; an unused overlay is a safe choice."""
    unknown = [name for name in _top_overlays(tree) if Volume(disk.pool, name) not in named]
    if disk.file in tree:
        tops = [name for name in unknown if disk.file in _backing_chain(tree, name)] or [disk.file]
    else:
        tops = [name for name in unknown if posixpath.basename(name).startswith(f"{disk.name}_")]
    if len(tops) == 1:
        return tops[0]
    raise VmUnavailableError(
        f"cannot determine which volume holds disk {disk.name} of {vm.name}",
        why=f"the candidates are {', '.join(tops)} in pool {disk.pool}"
        if tops
        else f"{disk.file} is missing from pool {disk.pool}",
        remedy="move the files that are not needed out of the pool"
        if tops
        else f"restore the file from a backup, or abandon the VM: novacron vm recover {vm.name} --forget",
    )


def _backing_chain(tree: Tree, name: str) -> set[str]:
    found: set[str] = set()
    while name and name not in found:
        found.add(name)
        name = tree.get(name, "")
    return found
