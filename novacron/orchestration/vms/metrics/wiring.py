"""Constructs the sampler of usage, and the metrics of VMs and pools."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.vms.metrics.faults import FaultMetrics
from novacron.orchestration.vms.metrics.usage import UsageSampler
from novacron.orchestration.vms.wiring import VmServices


class MetricServices(FeatureServices):
    def __init__(self, host: Host, context: NodeContext, vms: VmServices) -> None:
        self.usage = UsageSampler(host, context.data.root / "vm" / "usage")
        self.faults = FaultMetrics(host, Fence(context.hooks), vms.stalled_guests)

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            self.usage.controller,
            self.faults.controller,
            self.faults.pool_controller,
        )
