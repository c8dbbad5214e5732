"""The component that places new and imported VMs on nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.ml.component import Ml
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.storage.images.component import VmImages
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.scheduler.wiring import SchedulerServices


class Scheduling(Feature["SchedulerServices"]):
    name: ClassVar[str] = "scheduler"
    loads: ClassVar[Loads] = Loads.AFTER_READY

    def __init__(
        self, orchestration: Orchestration, vms: Vms, nodes: Nodes, images: VmImages, ml: Ml | None
    ) -> None:
        super().__init__(orchestration, vms, nodes, images)
        self._ml = ml
        self._promise(lambda services: services.check_promises)

    def build(self) -> SchedulerServices:
        from novacron.orchestration.scheduler.wiring import SchedulerServices

        return SchedulerServices(
            self.host,
            self.context,
            self._services_of(Vms),
            self._services_of(Nodes),
            self._services_of(VmImages),
            self._ml,
        )
