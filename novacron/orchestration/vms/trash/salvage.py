"""Reconstructs a VM's spec from its leftover files, as far as possible."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from novacron.files.stored import new_id
from novacron.orchestration.vms.trash.entries import displaced_disk, displaced_state
from novacron.units import MIB, VmId
from novacron.vm.devices.pci import BOOT_DISK_SLOT
from novacron.vm.devices.registry import settings_implied_by
from novacron.vm.spec import Disk, Displaced, Image, Nic, Vm
from novacron.vm.storage import trash
from novacron.vm.storage.drivers import trash_of
from novacron.vm.storage.pools import Pools

GUESSED_MEMORY_BYTES = 1024 * MIB
PLACEHOLDER_MAC = "52:54:00:00:00:00"
"""A restored VM gets new addresses."""


async def salvage(
    pools: Pools,
    images: Iterable[Image],
    vm_id: VmId,
    name: str,
    directories: Mapping[str, str],
    displaced: Displaced,
) -> Vm:
    """Rebuild a VM record from its files, with a trash entry for each branch of overlays."""
    image_ids = {image.file: image.id for image in images}
    branches: list[tuple[float, Disk]] = []
    settings: dict[str, object] = {"pool": min(directories)}
    for pool_name, directory in directories.items():
        pool = pools.get(pool_name)
        files = await trash_of(pool).list_file_names(directory)
        if implied := settings_implied_by(files):
            settings |= {"pool": pool_name, **implied}
        overlays = await trash_of(pool).read_overlays(directory)
        backing = {one.backing_overlay for one in overlays.values()}
        for top in (one for one in overlays.values() if one.name not in backing):
            base = top
            for _ in overlays:
                base = overlays.get(base.backing_overlay, base)
            disk = Disk(
                name=re.split(r"[._]", top.name)[0],
                pool=pool_name,
                file=trash.path_in_vm(top.name, vm_id),
                size_bytes=top.size_bytes,
                image=image_ids.get(base.backing_image_name),
                slot=BOOT_DISK_SLOT,
            )
            branches.append((top.modified_at, disk))
    by_age = [disk for _, disk in sorted(branches, key=lambda branch: branch[0])]
    latest = {disk.name: disk for disk in by_age}
    in_boot_order = sorted(latest.values(), key=lambda disk: (disk.name != "root", disk.name))
    vm = Vm.model_validate(
        {
            "id": vm_id,
            "name": name or f"vm-{vm_id[:8]}",
            "memory_bytes": GUESSED_MEMORY_BYTES,
            **settings,
            "nics": (Nic(mac=PLACEHOLDER_MAC),),
            "disks": tuple(
                disk.model_copy(update={"slot": BOOT_DISK_SLOT + index})
                for index, disk in enumerate(in_boot_order)
            ),
        }
    )
    older = [disk for disk in by_age if latest[disk.name] is not disk]
    snapshots = (
        displaced_state(vm, new_id(), displaced),
        *(displaced_disk(vm, disk, new_id(), displaced) for disk in older),
    )
    return vm.model_copy(update={"snapshots": snapshots})
