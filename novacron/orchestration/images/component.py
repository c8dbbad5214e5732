"""The component for images, CD-ROM drives and the import of exported VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.images.wiring import ImageServices


class VmImages(Feature["ImageServices"]):
    name: ClassVar[str] = "images"
    peer_calls: ClassVar[tuple[str, ...]] = ("image.hold", "image.release", "image.send")

    def __init__(self, orchestration: Orchestration, vms: Vms, nodes: Nodes) -> None:
        super().__init__(orchestration, vms, nodes)
        self._vms = vms
        self._nodes = nodes

    async def has_records(self) -> bool:
        return (
            await super().has_records()
            or bool(self.host.inventory.images)
            or any(task["kind"].startswith("image.") for task in self.host.tasks.list())
        )

    def build(self) -> ImageServices:
        from novacron.orchestration.images.wiring import ImageServices

        return ImageServices(self.host, self.context, self._vms.services, self._nodes.services)
