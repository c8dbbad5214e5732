"""Constructs the services that place new and imported VMs."""

from __future__ import annotations

from novacron.ml.component import Ml
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.creation import VmCreation
from novacron.orchestration.scheduler.planner import CreatePlanner
from novacron.orchestration.scheduler.promises import check_affinities
from novacron.orchestration.scheduler.resolver import RequestResolver
from novacron.orchestration.scheduler.service import Scheduler
from novacron.orchestration.storage.images.wiring import ImageServices
from novacron.orchestration.vms.lifetimes import LifetimePredictor
from novacron.orchestration.vms.wiring import VmServices


class SchedulerServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        vms: VmServices,
        nodes: NodeServices,
        images: ImageServices,
        ml: Ml | None,
    ) -> None:
        self.predictor = LifetimePredictor(host, context.settings.by_lifetimes, ml)
        self.check_promises = check_affinities
        fetcher = images.fetcher
        self.request_resolver = resolver = RequestResolver(host, context, nodes, fetcher)
        self.scheduler = Scheduler(host, context, nodes, self.predictor, fetcher, resolver)
        self.create_planner = planner = CreatePlanner(
            host, Reservations(context.hooks), resolver, fetcher
        )
        self.vm_creation = VmCreation(
            host, context, nodes, fetcher, resolver, self.scheduler, planner, vms.provisioner
        )
