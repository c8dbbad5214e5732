"""The component that migrates VMs to and from other nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.fence.component import Fencing
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.storage.images.component import VmImages
from novacron.orchestration.vms.component import Vms
from novacron.orchestration.vms.metrics.component import VmMetrics

if TYPE_CHECKING:
    from novacron.orchestration.migration.wiring import MigrationServices


class Migration(Feature["MigrationServices"]):
    name: ClassVar[str] = "migration"
    loads: ClassVar[Loads] = Loads.AFTER_READY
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
        fencing: Fencing,
        storage: Storage,
        images: VmImages,
        metrics: VmMetrics,
    ) -> None:
        super().__init__(orchestration, vms, fencing, storage, images, metrics)

    async def is_needed_by_running_vms(self) -> bool:
        """A VM that has migrated here gets its history back before it is shown."""
        return any(vm.move for vm in self.host.inventory.vms.values())

    def build(self) -> MigrationServices:
        from novacron.orchestration.migration.wiring import MigrationServices

        return MigrationServices(
            self.host,
            self.context,
            self._services_of(Vms),
            self._services_of(Fencing),
            self._services_of(Storage),
            self._services_of(VmImages),
            self._services_of(VmMetrics),
        )
