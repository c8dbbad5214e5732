"""Constructs the services that send copies, and that report on those of both directions."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.sites.copies.holder import Holder
from novacron.orchestration.sites.copies.wiring import CopyServices
from novacron.orchestration.sites.protection.administration import Administration
from novacron.orchestration.sites.protection.confirmations import Confirmations
from novacron.orchestration.sites.protection.delivery import Delivery
from novacron.orchestration.sites.protection.known_vms import KnownVms
from novacron.orchestration.sites.protection.metrics import SiteMetrics
from novacron.orchestration.sites.protection.named_vms import NamedVms
from novacron.orchestration.sites.protection.pairing_changes import change_of_pairing
from novacron.orchestration.sites.protection.promises import CopyPromises
from novacron.orchestration.sites.protection.round_requests import RoundRequests
from novacron.orchestration.sites.protection.selection import DEFAULT_POLICY
from novacron.orchestration.sites.protection.sender import Sender
from novacron.orchestration.sites.protection.status import SiteReport
from novacron.orchestration.sites.rounds.sender import RoundSender
from novacron.orchestration.storage.wiring import StorageServices
from novacron.vm.spec import Vm


class ProtectionServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        copies: CopyServices,
        storage: StorageServices,
        neighbours: Neighbours,
    ) -> None:
        self._copies = copies
        self.rounds = RoundSender(
            host,
            storage.temporary_snapshots,
            storage.vms.overlays,
            Fence(context.hooks),
        )
        self.sender = Sender(host, context, Delivery(context, copies.sites, self.rounds))
        vms = KnownVms(host, context)
        self.change_of_pairing = partial(change_of_pairing, context.cluster, vms)
        self.report = SiteReport(context, copies, vms, self.sender.progress)
        self.copy_promises = CopyPromises(context.cluster, copies.sites, self.report, self.sender)
        requests = RoundRequests(context, self.sender)
        self.administration = Administration(context, copies, vms, self.report, requests, host)
        self.confirmations = Confirmations(context.cluster, copies.sites, self.sender)
        self._named_vms = NamedVms(host, context, neighbours)
        self._metrics = SiteMetrics(context, copies.sites, self.report)

    @property
    def holder(self) -> Holder:
        return self._copies.holder

    async def seed(self, pairing: str, vm: Vm, round_id: str) -> None:
        """Make a stopped VM, which *pairing* now runs from *round_id*, the base of its copy here.

        The caller holds the VM. Raises NovaCronError.
        """
        partner = self._copies.sites.pairing(pairing)
        # The first round brings the partner's own policy.
        async with self._copies.copies.seeding(partner, vm, DEFAULT_POLICY) as found:
            if found is not None:
                stored, limit_bytes = found
                await self.rounds.seed(vm.id, partner.id, stored, round_id, limit_bytes=limit_bytes)

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            self.sender.controller,
            self.confirmations.controller,
            self._named_vms.controller,
            self._metrics.controller,
        )
