"""The component that migrates VMs to and from other nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature
from novacron.orchestration.images.component import VmImages
from novacron.orchestration.metrics.component import VmMetrics
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.migration.wiring import MigrationServices


class Migration(Feature["MigrationServices"]):
    name: ClassVar[str] = "migration"
    peer_calls: ClassVar[tuple[str, ...]] = (
        "vm.offer",
        "vm.prepare",
        "vm.take",
        "vm.found",
        "vm.withdraw",
        "vm.leaving",
        "vm.history",
        "vm.console_log",
        "vm.bitmaps",
        "vm.bitmaps.fetch",
    )

    def __init__(
        self,
        orchestration: Orchestration,
        vms: Vms,
        storage: Storage,
        images: VmImages,
        metrics: VmMetrics,
    ) -> None:
        super().__init__(orchestration, vms, storage, images, metrics)
        self._vms = vms
        self._storage = storage
        self._images = images
        self._metrics = metrics

    async def has_records(self) -> bool:
        return any(vm.move for vm in self.host.inventory.vms.values())

    def build(self) -> MigrationServices:
        from novacron.orchestration.migration.wiring import MigrationServices

        return MigrationServices(
            self.host,
            self.context,
            self._vms.services,
            self._storage.services,
            self._images.services,
            self._metrics.services,
        )
