"""Constructs the services that place new and imported VMs."""

from __future__ import annotations

from novacron.ml.component import Ml
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.images.wiring import ImageServices
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.service import Scheduler
from novacron.orchestration.vms.lifetimes import LifetimePredictor


class SchedulerServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        nodes: NodeServices,
        images: ImageServices,
        ml: Ml | None,
    ) -> None:
        self.predictor = LifetimePredictor(host, context.settings.by_lifetimes, ml)
        self.scheduler = Scheduler(host, context, nodes, self.predictor, images.fetcher)
