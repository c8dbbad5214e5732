"""Constructs the services that check promises and plan changes."""

from __future__ import annotations

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.promises.checker import PromiseChecker
from novacron.orchestration.promises.known_vms import KnownVms
from novacron.orchestration.promises.planner import Planner


class PromiseServices(FeatureServices):
    def __init__(self, host: Host, context: NodeContext) -> None:
        self.vms = KnownVms(host.inventory, context.cluster, context.own)
        self.checker = PromiseChecker(self.vms, context.cluster, context.hooks.promises)
        self.planner = Planner(self.vms, self.checker)
