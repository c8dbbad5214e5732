"""The component that adopts running VMs, and creates, starts, stops and deletes VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.component import Criticality
from novacron.environment import Resources
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature

if TYPE_CHECKING:
    from novacron.orchestration.vms.wiring import VmServices


class Vms(Feature["VmServices"]):
    name: ClassVar[str] = "vms"
    criticality: ClassVar[Criticality] = Criticality.CRITICAL

    def __init__(self, orchestration: Orchestration, resources: Resources) -> None:
        super().__init__(orchestration)
        self._reserve = resources.reserve
        orchestration.hooks.admit_write.provide(
            self, lambda services: services.disk_guard.admit_write
        )
        orchestration.hooks.count_trash_entries.provide(
            self, lambda services: services.trash_store.count_in
        )

    async def has_records(self) -> bool:
        return True

    def build(self) -> VmServices:
        from novacron.orchestration.vms.wiring import VmServices

        return VmServices(
            self.host,
            self.context,
            self.orchestration.nursery,
            self.orchestration.warn,
            self.orchestration.wait_open,
            self._reserve,
        )
