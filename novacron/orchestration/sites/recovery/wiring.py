"""Constructs the services that test, switch and promote copies."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.migration.wiring import MigrationServices
from novacron.orchestration.networks.wiring import NetworkServices
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.sites.copies.wiring import CopyServices
from novacron.orchestration.sites.protection.wiring import ProtectionServices
from novacron.orchestration.sites.recovery import return_protection
from novacron.orchestration.sites.recovery.arrivals import Arrivals
from novacron.orchestration.sites.recovery.chooser import CopyChooser
from novacron.orchestration.sites.recovery.departure_steps import DepartureSteps
from novacron.orchestration.sites.recovery.hearing import Hearing
from novacron.orchestration.sites.recovery.inspection import Inspector
from novacron.orchestration.sites.recovery.installation import Installer, Unpacker
from novacron.orchestration.sites.recovery.offers import Offers
from novacron.orchestration.sites.recovery.overflow import Overflow
from novacron.orchestration.sites.recovery.primaries import Primaries
from novacron.orchestration.sites.recovery.promotions import Promotions
from novacron.orchestration.sites.recovery.search import PartnerSearch
from novacron.orchestration.sites.recovery.standby import Retirement, Standby
from novacron.orchestration.sites.recovery.steps import NodeSteps
from novacron.orchestration.sites.recovery.switches import Switches
from novacron.orchestration.sites.recovery.trial_boots import TrialBoots
from novacron.orchestration.sites.recovery.trials import Trials
from novacron.orchestration.sites.recovery.verification import Verifier
from novacron.orchestration.storage.images.wiring import ImageServices
from novacron.orchestration.vms.wiring import VmServices
from novacron.units import VmId


class RecoveryServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        vms: VmServices,
        images: ImageServices,
        networks: NetworkServices,
        copies: CopyServices,
        protection: ProtectionServices,
        nodes: NodeServices,
        migration: MigrationServices,
    ) -> None:
        overflow = Overflow(host.tasks, nodes, migration.source)
        sites, primaries = copies.sites, Primaries(context.cluster)
        steps = NodeSteps(host.tasks, context)
        self.hearing = Hearing(primaries, sites)
        protection.sender.on_superseded.append(self._ask_again)
        self.hearing.on_return.append(protection.sender.retry)
        seed = partial(return_protection.seed, copies, protection.rounds, context.cluster)
        retirement = Retirement(host, context, vms, primaries, seed)
        self._standby = Standby(host, context, steps, self.hearing, retirement, overflow)

        inspector = self.inspector = Inspector(host, context, copies, steps, overflow)
        unpacker = self.unpacker = Unpacker(host, vms, Reservations(context.hooks), context.cluster)
        verifier = Verifier(host.tasks, copies.holder)
        Installer(steps, inspector, unpacker, images.imports, primaries, verifier)
        TrialBoots(host, steps, inspector, unpacker, networks.local_nics)
        DepartureSteps(host, Fence(context.hooks), steps, primaries, protection.sender)

        chooser = CopyChooser(host, primaries, sites, inspector)
        arrivals = Arrivals(
            host.tasks, context.hooks, steps, inspector, copies.copies, primaries, networks.networks
        )
        Offers(host, context.own, sites, arrivals, self.hearing)
        self.trials = Trials(host.tasks, steps, chooser, inspector, networks)
        search = PartnerSearch(host.inventory.vms, primaries, sites)
        self.promotions = Promotions(host, chooser, arrivals, primaries, self.hearing, search)
        self.switches = Switches(host, context, sites, steps, primaries, self.hearing)

    async def _ask_again(self, pairing: str, vm_id: VmId, generation: int) -> None:
        self.hearing.controller.enqueue(pairing)

    def background_work(self) -> Sequence[BackgroundWork]:
        return self.hearing.controller, self._standby.controller
