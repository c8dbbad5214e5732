"""Constructs the services that check promises and plan changes."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.promises.checker import PromiseChecker
from novacron.orchestration.promises.known_vms import KnownVms
from novacron.orchestration.promises.metrics import PromiseMetrics
from novacron.orchestration.promises.planner import Planner
from novacron.orchestration.promises.reports import PromiseReports


class PromiseServices(FeatureServices):
    def __init__(self, host: Host, context: NodeContext) -> None:
        self.vms = KnownVms(host.inventory, context.cluster, context.own)
        self.checker = PromiseChecker(self.vms, context.cluster, context.hooks.promises)
        self.planner = Planner(self.vms, self.checker, context.hooks)
        self.reports = PromiseReports(self.checker, context.peers)
        self.promise_metrics = PromiseMetrics(host, Fence(context.hooks), self.checker)

    def background_work(self) -> Sequence[BackgroundWork]:
        return (self.promise_metrics.controller,)
