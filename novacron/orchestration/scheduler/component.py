"""The component that places new and imported VMs on nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.ml.component import Ml
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature
from novacron.orchestration.images.component import VmImages
from novacron.orchestration.nodes.component import Nodes

if TYPE_CHECKING:
    from novacron.orchestration.scheduler.wiring import SchedulerServices


class Scheduling(Feature["SchedulerServices"]):
    name: ClassVar[str] = "scheduler"

    def __init__(
        self, orchestration: Orchestration, nodes: Nodes, images: VmImages, ml: Ml | None
    ) -> None:
        super().__init__(orchestration, nodes, images)
        self._nodes = nodes
        self._images = images
        self._ml = ml

    async def has_records(self) -> bool:
        return False

    def build(self) -> SchedulerServices:
        from novacron.orchestration.scheduler.wiring import SchedulerServices

        return SchedulerServices(
            self.host, self.context, self._nodes.services, self._images.services, self._ml
        )
