"""Constructs the services that import the VMs of other hypervisors, from files and from sources."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.imports.foreign_imports import ForeignImports
from novacron.orchestration.imports.sources.cancellations import Cancellations
from novacron.orchestration.imports.sources.originals import Originals
from novacron.orchestration.imports.sources.placement import Placement
from novacron.orchestration.imports.sources.planner import Planner
from novacron.orchestration.imports.sources.plans import Plans
from novacron.orchestration.imports.sources.pool_moves import PoolMoves
from novacron.orchestration.imports.sources.registry import SourceRegistry
from novacron.orchestration.imports.sources.shares import Shares
from novacron.orchestration.imports.sources.takeovers import Takeovers
from novacron.orchestration.imports.sources.trial_reports import TrialReports
from novacron.orchestration.imports.sources.trials import Trials
from novacron.orchestration.imports.sources.waves import Waves
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.wiring import SchedulerServices
from novacron.orchestration.storage.images.wiring import ImageServices
from novacron.orchestration.vms.live_copies.imports import ImportCopies
from novacron.orchestration.vms.wiring import VmServices


class SourceServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        vms: VmServices,
        nodes: NodeServices,
        images: ImageServices,
        scheduling: SchedulerServices,
    ) -> None:
        cluster, provisioner = context.cluster, vms.provisioner
        reservations = Reservations(context.hooks)
        self.foreign_imports = ForeignImports(
            host, reservations, images.imports, scheduling.scheduler.common_platform
        )
        self.registry = registry = SourceRegistry(cluster, host.inventory, context.peers)
        self.originals = originals = Originals(host, cluster, nodes.neighbours, registry)
        self.copies = copies = ImportCopies(host, Fence(context.hooks), originals)
        planner = Planner(host, cluster, self.foreign_imports, originals)
        placement = Placement(
            host, context.peers, nodes.neighbours, scheduling.scheduler, registry, planner
        )
        self.plans = Plans(registry, planner, placement, originals)
        moves = PoolMoves(host, copies)
        shares = Shares(host, context.peers, copies, moves)
        self.takeovers = Takeovers(
            host, registry, planner, originals, copies, provisioner, reservations, moves
        )
        self.waves = Waves(
            host, registry, self.plans, originals, copies, provisioner, moves, shares
        )
        self.cancellations = Cancellations(host, originals, copies, provisioner)
        self.trials = Trials(host, cluster, provisioner)
        self.trial_reports = TrialReports(host)

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            self.copies.controller,
            self.originals.controller,
            self.trials.controller,
            self.trial_reports.controller,
        )
