"""The component that adopts running VMs, and creates, starts, stops and deletes VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.component import Criticality
from novacron.environment import Resources
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.security import Security

if TYPE_CHECKING:
    from novacron.orchestration.host.promises import PromisePart
    from novacron.orchestration.vms.wiring import VmServices


class Vms(Feature["VmServices"]):
    name: ClassVar[str] = "vms"
    loads: ClassVar[Loads] = Loads.BEFORE_READY
    criticality: ClassVar[Criticality] = Criticality.CRITICAL

    def __init__(
        self, orchestration: Orchestration, resources: Resources, security: Security
    ) -> None:
        super().__init__(orchestration)
        self._reserve = resources.reserve
        self._security = security
        self._provide(
            orchestration.hooks.admit_write, lambda services: services.disk_guard.admit_write
        )
        self._provide(
            orchestration.hooks.count_trash_entries, lambda services: services.trash_store.count_in
        )
        self._promise(lambda services: self._load_promises())

    def _load_promises(self) -> PromisePart:
        """Not with the wiring, which every boot waits for."""
        from novacron.orchestration.vms.promises import VmPromises

        return VmPromises(self.host, self.context).check

    def build(self) -> VmServices:
        from novacron.orchestration.vms.wiring import VmServices

        return VmServices(
            self.host,
            self.context,
            self.orchestration.nursery,
            self.orchestration.warn,
            self.orchestration.wait_open,
            self._reserve,
            self._audit_task_ends,
        )

    async def _audit_task_ends(self, key: str) -> None:
        from novacron.tasks.table import END_NOTICE_KIND

        if await self.host.records.ids(END_NOTICE_KIND):
            from novacron.tasks.audit import audit_ends

            await audit_ends(self.host.records, self._security.audit)
