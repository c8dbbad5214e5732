"""What each project uses, summed from the records of its VMs, images and reservations."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.projects import RESERVATIONS, Reservations
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.projects.core import NOTHING, Use, use_of, use_of_spec
from novacron.orchestration.storage.images.records import IMAGES
from novacron.parsing.project_names import project_of
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.spec import Image, Vm

if TYPE_CHECKING:
    from novacron.cluster.collections.service import Collections

Charges = Mapping[str, Use]
"""By the keys of ``Reservations.held``."""


class Charge(Record):
    project: str
    use: Use


def image_key(name: str) -> str:
    """Return an image's key. Its copies on other nodes have the same, and so count once."""
    return f"image:{name.lower()}"


class Usage:
    """A local VM counts by this node's record, and any other by the catalog's.

    The sums over VMs follow each change of a record, so that a create does not look at every VM.
    They are never stored, and are summed anew whenever a change may have been missed.
    """

    def __init__(self, inventory: Inventory, cluster: ClusterRecords) -> None:
        self._inventory = inventory
        self._cluster = cluster
        self._vms: dict[str, Charge] = {}
        self._sums: dict[str, Use] = {}
        self._followed: Collections | None = None
        self._sum_all()
        inventory.observers.append(self._on_local_change)

    async def follow_catalog(self) -> None:
        await self._cluster.wait_started()
        try:
            self._on_reload()
            await self._cluster.follow([(VMS, self._update)], self._on_reload)
        finally:
            self._followed = None

    def by_project(self) -> dict[str, Use]:
        """Return the use of every project that has anything, whether or not it has a record."""
        self._sum_if_stale()
        images, held = self._images(), self._cluster.view(RESERVATIONS)
        return {
            name: self._total(name, images[name], held.get(name))
            for name in {*self._sums, *images, *held}
        }

    def with_share(self, project: str, key: str, held: Reservations | None) -> tuple[Use, Use]:
        """Return the use of *project* with these reservations, and the share that *key* has in it."""
        self._sum_if_stale()
        images = self._images()[project]
        share = self._recorded(project, key, images)
        if held is not None and key in held.held:
            share = share.at_least(Use._read(held.held[key].use))
        return self._total(project, images, held), share

    def is_published(self, project: str, key: VmId) -> bool:
        """Return whether the other nodes can see all that *key* takes of *project* on this node."""
        if (vm := self._inventory.vms.get(key)) is not None:
            if project_of(vm.name) != project:
                return True
            return self._in_catalog(key) == Charge(project, use_of(vm))
        return all(image_key(one.name) != key for one in self._inventory.images.values()) or any(
            image_key(one.name) == key for one in self._published_images()
        )

    def _total(self, project: str, images: Charges, held: Reservations | None) -> Use:
        total = self._sums.get(project, NOTHING)
        total = total.plus(Use(disk_bytes=sum(one.disk_bytes for one in images.values())))
        for key, reservation in held.held.items() if held else ():
            recorded = self._recorded(project, key, images)
            total = total.plus(Use._read(reservation.use).beyond(recorded))
        return total

    def _recorded(self, project: str, key: str, images: Charges) -> Use:
        charge = self._vms.get(key)
        return charge.use if charge and charge.project == project else images.get(key, NOTHING)

    def _images(self) -> defaultdict[str, dict[str, Use]]:
        found: defaultdict[str, dict[str, Use]] = defaultdict(dict)
        for image in (*self._inventory.images.values(), *self._published_images()):
            found[project_of(image.name)][image_key(image.name)] = Use(disk_bytes=image.file_bytes)
        return found

    def _published_images(self) -> Iterator[Image]:
        for content in self._cluster.view(IMAGES).values():
            yield from (one.image for one in content.files.values() if one.state != "importing")

    def _in_catalog(self, id: VmId) -> Charge | None:
        record = self._cluster.view(VMS).get(id)
        return None if record is None else Charge(project_of(record.name), use_of_spec(record.spec))

    def _on_local_change(self, before: Vm | None, after: Vm | None) -> None:
        if (vm := after or before) is not None:
            self._update(vm.id)

    def _update(self, id: VmId) -> None:
        if (old := self._vms.pop(id, None)) is not None:
            self._sums[old.project] = self._sums[old.project].beyond(old.use)
            if not self._sums[old.project].vms:
                del self._sums[old.project]
        vm = self._inventory.vms.get(id)
        new = self._in_catalog(id) if vm is None else Charge(project_of(vm.name), use_of(vm))
        if new is not None:
            self._vms[id] = new
            self._sums[new.project] = self._sums.get(new.project, NOTHING).plus(new.use)

    def _on_reload(self) -> None:
        self._followed = self._cluster.started
        self._sum_all()

    def _sum_if_stale(self) -> None:
        if self._followed is not self._cluster.started:
            self._sum_all()

    def _sum_all(self) -> None:
        self._vms, self._sums = {}, {}
        for id in {*self._inventory.vms, *self._cluster.view(VMS)}:
            self._update(id)
