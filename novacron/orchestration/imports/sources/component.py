"""The component that imports the VMs of other hypervisors, from files and from sources."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.scheduler.component import Scheduling
from novacron.orchestration.storage.images.component import VmImages
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.imports.sources.wiring import SourceServices


class Sources(Feature["SourceServices"]):
    name: ClassVar[str] = "sources"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = (
        "source.try",
        "source.admit",
        "source.share",
        "source.share_cancel",
        "source.share_step",
    )

    def __init__(
        self,
        orchestration: Orchestration,
        vms: Vms,
        nodes: Nodes,
        images: VmImages,
        scheduling: Scheduling,
    ) -> None:
        super().__init__(orchestration, vms, nodes, images, scheduling)
        self._provide(orchestration.hooks.live_imports, lambda services: services.copies)

    async def is_needed_by_running_vms(self) -> bool:
        """A QEMU that reads from a source is waiting for its link."""
        return any(vm.importing for vm in self.host.inventory.vms.values())

    def build(self) -> SourceServices:
        from novacron.orchestration.imports.sources.wiring import SourceServices

        return SourceServices(
            self.host,
            self.context,
            self._services_of(Vms),
            self._services_of(Nodes),
            self._services_of(VmImages),
            self._services_of(Scheduling),
        )
