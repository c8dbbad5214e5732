"""The component for images, CD-ROM drives and the import of exported VMs."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.storage.images.wiring import ImageServices


class VmImages(Feature["ImageServices"]):
    name: ClassVar[str] = "images"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("image.hold", "image.release", "image.send")

    def __init__(self, orchestration: Orchestration, vms: Vms, nodes: Nodes) -> None:
        super().__init__(orchestration, vms, nodes)

    def build(self) -> ImageServices:
        from novacron.orchestration.storage.images.wiring import ImageServices

        return ImageServices(
            self.host, self.context, self._services_of(Vms), self._services_of(Nodes)
        )
