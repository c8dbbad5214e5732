"""Constructs the sampler of usage, and the metrics of VMs and pools."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.controller import BackgroundWork
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.metrics.faults import FaultMetrics
from novacron.orchestration.metrics.usage import UsageSampler


class MetricServices(FeatureServices):
    def __init__(self, host: Host, context: NodeContext) -> None:
        self.usage = UsageSampler(host, context.data.root / "vm" / "usage")
        self.faults = FaultMetrics(host, Fence(context.hooks))

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            self.usage.controller,
            self.faults.controller,
            self.faults.pool_controller,
        )
