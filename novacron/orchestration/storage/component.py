"""The component for disks, snapshots, clones, exports, the trash and the state of pools."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.storage.wiring import StorageServices


class Storage(Feature["StorageServices"]):
    name: ClassVar[str] = "storage"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = (
        "pool.identity",
        "pool.probe",
        "pool.check_shared",
        "pool.hold_lock",
        "pool.try_lock",
    )

    def __init__(self, orchestration: Orchestration, vms: Vms) -> None:
        super().__init__(orchestration, vms)
        self._provide(
            orchestration.hooks.remove_snapshot,
            lambda services: services.temporary_snapshots.remove,
        )
        self._provide(orchestration.hooks.vm_history, lambda services: services.history)

    def build(self) -> StorageServices:
        from novacron.orchestration.storage.wiring import StorageServices

        return StorageServices(self.host, self.context, self._services_of(Vms))
