"""Maps a migrating VM's pools and images to those of the destination. Does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

from novacron.orchestration.migration.offer import Offer
from novacron.vm.devices.registry import drive_of, required_images
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Disk, Hardware, Image, Snapshot, Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.images.names import content_reference
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.pool import LOCAL, Pool
from novacron.vm.storage.transfer import SnapshotFile


class StorageMapping:
    """Maps the source's pools and images to this node's; :attr:`shared_pools` has local names."""

    def __init__(self, offer: Offer, images: Iterable[Image], pools: Sequence[Pool]) -> None:
        self._offer = offer
        self._receivers = {pool.name for pool in pools if pool.capabilities.qcow2_volumes}
        self.declared = {pool.name for pool in pools if pool.shared and pool.name in offer.shared}
        """The pools that both configurations declare shared."""
        proven = offer.same_storage
        self.shared_pools = {name: name for name in self.declared} if proven is None else proven
        by_id = {image.id: image for image in images}
        known = {(image.kind, content_reference(image)): image for image in by_id.values()}
        # The same id is the same file in a shared pool, which fail-over needs.
        self._local_images = {
            image.id: by_id.get(image.id) or known.get((image.kind, content_reference(image)))
            for image in offer.images
        }

    def pool(self, name: str) -> str:
        """Return the local pool that receives the files of the source's pool *name*."""
        if name in self.shared_pools:
            return self.shared_pools[name]
        # The name may refer to other storage here, which already holds files of this VM.
        return name if name in self._receivers and name not in self.shared_pools.values() else LOCAL

    def image(self, id: str | None) -> Image | None:
        """Return the local equivalent of the source's image with that id."""
        return self._local_images.get(id) if id else None

    def missing_images(self) -> list[Image]:
        """Return the images that the VM requires and this node lacks."""
        vm = self._offer.machine
        needed: set[str | None] = {file.image for file in self.snapshot_files()}
        for one in (vm, *(one.hardware for one in vm.snapshots)):
            if one is not None:
                needed |= required_images(one)
        images = self._offer.images
        return [one for one in images if one.id in needed and self._local_images[one.id] is None]

    def snapshot_files(self) -> list[SnapshotFile]:
        """Return the snapshot files to copy. Raises VmUnavailableError if their names collide."""
        found = [file for file in self._offer.files if file.pool not in self.shared_pools]
        places = Counter((self.pool(file.pool), file.file) for file in found)
        for file in found:
            if places[self.pool(file.pool), file.file] > 1 and self.pool(file.pool) != file.pool:
                raise VmUnavailableError(
                    f"{self._offer.machine.name} needs pool {file.pool}",
                    why="the VM has snapshot files with the same name in several pools",
                    remedy=f"add pool {file.pool} to the destination's configuration",
                    key="vm.pools",
                )
        return found

    def disk_bytes(self) -> dict[str, int]:
        """Return the bytes to receive per disk id, excluding disks in shared pools."""
        here = {disk.id: disk for disk in self.local_vm().disks}
        sizes = {image.id: self._offer.bytes_of(image) for image in self._offer.images}
        found = {}
        for disk in self._offer.machine.disks:
            if drive_of(disk).writable and disk.pool not in self.shared_pools:
                # Without its backing image here, the disk is copied in full.
                alone = here[disk.id].image is None and disk.id not in self._offer.above
                below = sizes.get(disk.image or "", 0) if alone else 0
                found[disk.id] = self._offer.used_bytes.get(disk.id, 0) + below
        return found

    def local_vm(self) -> Vm:
        """Return the VM's spec with this node's pools and images."""
        machine = self._offer.machine
        # The dead host's locks outlast the migration, and would keep the new QEMU from running.
        lacks_locks = machine.taken is not None and not machine.taken.locks
        is_in_place = not volumes.owned_pools(machine).isdisjoint(self.shared_pools)
        return machine.model_copy(
            update=self._local_disks_and_boot_images(machine)
            | {
                "pool": self.pool(machine.pool),
                "taken": machine.taken if lacks_locks and is_in_place else None,
                "earlier_takeover": machine.last_takeover(),
                "snapshots": tuple(self._map_snapshot_to_local(one) for one in machine.snapshots),
            }
        )

    def next_hardware(self, vm: Vm) -> Hardware:
        """Return the hardware for the migrated VM's next start, including pending edits."""
        remaining_ids = {disk.id for disk in self._offer.next.disks}
        return self._offer.next.model_copy(
            update={
                "disks": tuple(disk for disk in vm.disks if disk.id in remaining_ids),
                "kernel": vm.kernel,
                "initrd": vm.initrd,
            }
        )

    def _map_snapshot_to_local(self, snapshot: Snapshot) -> Snapshot:
        if snapshot.hardware is None:
            return snapshot
        hardware = snapshot.hardware.model_copy(
            update=self._local_disks_and_boot_images(snapshot.hardware)
        )
        return snapshot.model_copy(update={"hardware": hardware})

    def _local_disks_and_boot_images(self, hardware: Hardware) -> dict[str, Any]:
        changes: dict[str, Any] = {"disks": tuple(map(self._map_disk_to_local, hardware.disks))}
        for part in ("kernel", "initrd"):
            if found := self.image(getattr(hardware, part)):
                changes[part] = found.id
        return changes

    def _map_disk_to_local(self, disk: Disk) -> Disk:
        """Return a migrating VM's *disk* with this node's pool, file name and image."""
        if disk.pool in self.shared_pools and disk.kind != "cdrom":
            return disk.model_copy(update={"pool": self.pool(disk.pool)})
        image = self.image(disk.image)
        if disk.kind == "cdrom":
            if not disk.file:  # An empty drive.
                return disk.model_copy(update={"pool": self.pool(disk.pool)})
            changes = {"file": image_file(image), "pool": image.pool} if image else {}
            return disk.model_copy(update={**changes, "image": image.id if image else None})
        changes = {"pool": self.pool(disk.pool)}
        if drive_of(disk).writable:
            vm = self._offer.machine
            if not vm.snapshots:
                changes["file"] = volumes.new_name(vm.id, disk.name, self._offer.move)
            elif disk.id not in {one.id for one in vm.disks}:
                # Only a snapshot refers to this disk, so its overlays keep their names.
                return disk.model_copy(update={**changes, "image": image.id if image else None})
            if disk.id not in self._offer.stands_on and disk.id not in self._offer.above:
                # The disk is copied in full and has no backing image here.
                image = None
        return disk.model_copy(update={**changes, "image": image.id if image else None})
