"""What a node's records have in a pool, and so lose with it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Literal, TypeVar

from novacron.orchestration.host.hooks import HeldSiteCopy
from novacron.orchestration.vms.trash.entries import TrashEntry
from novacron.record import Record
from novacron.vm.devices.registry import drive_of
from novacron.vm.spec import Hardware, Image, Snapshot, Vm

AnyHardware = TypeVar("AnyHardware", bound=Hardware)


class Loss(Record):
    pool: str
    kind: Literal["vm", "disk", "iso", "snapshot", "image", "trash", "copy"]
    name: str
    vm: str | None = None


def find_losses(
    vms: Iterable[Vm], images: Mapping[str, Image], trash: Iterable[TrashEntry]
) -> list[Loss]:
    """Return everything that needs a pool, once for each pool that it needs."""
    found = [loss for vm in vms for loss in losses_of_vm(vm, images)]
    found += [Loss(image.pool, "image", image.name) for image in images.values()]
    for entry in trash:
        pools = {disk.pool for disk in entry.disks}
        if entry.folder is not None:
            pools |= {entry.vm.pool} if entry.vm else set(entry.folder.directories)
        name = entry.vm.name if entry.vm else None
        found += [Loss(pool, "trash", entry.id[:8], name) for pool in pools]
    return sorted(found, key=lambda one: (one.vm is None, one.vm or "", one.kind, one.name))


def lost_copies(held: Iterable[HeldSiteCopy]) -> list[Loss]:
    return [Loss(one.pool, "copy", one.name) for one in held]


def losses_of_vm(vm: Vm, images: Mapping[str, Image]) -> Iterator[Loss]:
    # Its own pool has its seed, its TPM state and the memory of its snapshots.
    vital = {vm.pool} | {images[id].pool for id in (vm.kernel, vm.initrd) if id and id in images}
    for disk in vm.disks:
        if disk.kind == "disk":
            yield Loss(disk.pool, "disk", disk.name, vm.name)
            if drive_of(disk).why_not_removable():
                vital.add(disk.pool)
        elif disk.kind == "cdrom" and disk.file:
            yield Loss(disk.pool, "iso", disk.name, vm.name)
    yield from (Loss(pool, "vm", vm.name, vm.name) for pool in vital)
    for snapshot in vm.visible_snapshots():
        yield from (Loss(pool, "snapshot", snapshot.name, vm.name) for pool in _pools(vm, snapshot))


def _pools(vm: Vm, snapshot: Snapshot) -> set[str]:
    pools = {disk.pool for disk in (snapshot.hardware or vm).disks if disk.file}
    return pools | ({vm.pool} if snapshot.saved_files() else set())


def without_base_images(images: set[str], pool: str, vm: Vm) -> Vm:
    """Return *vm* with its disks outside *pool* no longer naming that pool's *images*.

    Such a disk is a full copy, but a migration would send its image, and a deletion be refused.
    """

    def detached(hardware: AnyHardware) -> AnyHardware:
        disks = (
            disk.model_copy(update={"image": None})
            if disk.kind == "disk" and disk.pool != pool and disk.image in images
            else disk
            for disk in hardware.disks
        )
        return hardware.model_copy(update={"disks": tuple(disks)})

    snapshots = (
        one.model_copy(update={"hardware": one.hardware and detached(one.hardware)})
        for one in vm.snapshots
    )
    return detached(vm).model_copy(update={"snapshots": tuple(snapshots)})
