"""Constructs the services that take over and recover the VMs of lost nodes."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from novacron.orchestration.availability.failover.adoption import VmAdoption
from novacron.orchestration.availability.failover.forecast import FailoverForecast
from novacron.orchestration.availability.failover.promises import FailoverPromises
from novacron.orchestration.availability.failover.recovery import VmRecovery
from novacron.orchestration.availability.failover.stranded import StrandedVms
from novacron.orchestration.availability.failover.takeovers import Takeovers
from novacron.orchestration.availability.replication.wiring import ReplicationServices
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.fence.wiring import FenceServices
from novacron.orchestration.frame.controller import BackgroundWork, Loop
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.storage.wiring import StorageServices


class FailoverServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        fencing: FenceServices,
        nodes: NodeServices,
        storage: StorageServices,
        replication: ReplicationServices,
    ) -> None:
        self._probe_pools = partial(storage.proofs.run, fencing.other_owners)
        self.takeovers = Takeovers(host, context, fencing, nodes, storage.proofs, replication.store)
        self.recovery = VmRecovery(
            host,
            fencing,
            self.takeovers,
            storage.vms.overlays,
            nodes.neighbours,
            Reservations(context.hooks),
        )
        self.adoption = VmAdoption(
            host, context.own, fencing.catalog, self.takeovers, Reservations(context.hooks)
        )
        self.forecast = FailoverForecast(
            host, context, fencing, nodes, storage.proofs, lambda: self.recovery.refusals
        )
        self.stranded = StrandedVms(
            host, fencing.catalog, fencing.fence, nodes.neighbours, context.peers, self.forecast
        )
        self.promises = FailoverPromises(host, context, fencing, nodes)
        self.forecast.serve_obstacle_queries()

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            self.recovery.controller,
            Loop("probe shared pools", self._probe_pools),
        )
