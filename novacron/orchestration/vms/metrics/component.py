"""The component that samples the usage of the host and its VMs, and exports their metrics."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.vms.component import Vms

if TYPE_CHECKING:
    from novacron.orchestration.vms.metrics.wiring import MetricServices


class VmMetrics(Feature["MetricServices"]):
    name: ClassVar[str] = "vm_metrics"
    loads: ClassVar[Loads] = Loads.BEFORE_READY

    def __init__(self, orchestration: Orchestration, vms: Vms) -> None:
        super().__init__(orchestration, vms)

    def build(self) -> MetricServices:
        from novacron.orchestration.vms.metrics.wiring import MetricServices

        return MetricServices(self.host, self.context, self._services_of(Vms))

    async def shutdown(self) -> None:
        await super().shutdown()
        if self.loaded is not None:
            await self.loaded.usage.store.save()
