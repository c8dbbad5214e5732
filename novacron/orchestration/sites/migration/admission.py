"""Holds a partner's VM to the pairing's grants and its project's rules, as a switch does."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.promises import PlacedVm
from novacron.orchestration.migration.adaptation import StorageMapping
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.migration.origins import Origin
from novacron.orchestration.migration.records import ArriveFromSite
from novacron.orchestration.networks.promises import published_ports
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.networks.service import NetworkAdministration
from novacron.orchestration.sites.copies import rules
from novacron.orchestration.sites.copies.former_senders import FormerSenders
from novacron.orchestration.sites.copies.records import COPIES, Policy, copy_key
from novacron.orchestration.sites.migration import offers
from novacron.orchestration.sites.migration.messages import SiteOffer
from novacron.orchestration.sites.migration.target_pools import target_pools
from novacron.orchestration.sites.pairing.site_peers import Sites
from novacron.orchestration.sites.recovery import adaptation
from novacron.orchestration.sites.recovery.adaptation import Adapted, Terms
from novacron.orchestration.sites.recovery.inspection import Inspector
from novacron.orchestration.sites.recovery.offers import check_may_start_here
from novacron.orchestration.sites.recovery.site_changes import Arrival
from novacron.pacing import clock
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm


class Admitted(Record):
    offer: Offer
    """In this site's terms."""
    adapted: Adapted
    """Has all NICs."""
    arrival: Arrival


def receipt_of(pairing: str, move: str, vm_id: VmId) -> str:
    """Return the key of a receipt, so that a partner can ask only about its own migrations."""
    return f"{pairing}/{vm_id}/{move}"


class SiteAdmission:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        sites: Sites,
        inspector: Inspector,
        networks: NetworkAdministration,
    ) -> None:
        self.host, self.sites = host, sites
        self._cluster, self._own = context.cluster, context.own
        self._inspector, self._networks = inspector, networks
        self._reservations = Reservations(context.hooks)
        self._former_senders = FormerSenders(context.cluster, sites)

    async def examine(self, pairing: Pairing, offered: SiteOffer, node_name: str) -> Admitted:
        """Raise VmError unless the partner may migrate this VM here. Creates nothing."""
        check_may_start_here(pairing)
        theirs = offers.checked_vm(offered.offer)
        await (await self._cluster.start()).read(PRIMARIES, theirs.id)
        await self._cluster.refresh()
        await self._former_senders.ask_about(pairing, theirs.id)
        self.check_takeover(pairing, theirs)
        self._inspector.check_absent(theirs.id, theirs.name)
        terms = self._terms(pairing, offered, theirs)
        definitions = [one.model_dump(mode="json") for one in offered.notes.networks]
        adapted = adaptation.adapt(theirs, terms, definitions)
        if offered.offer.running:
            offers.check_guest_unchanged(theirs, adapted.vm)
        present, chosen = self.host.pools.all(), offered.chosen.pools
        pools = target_pools(theirs, pairing, terms, chosen, present, self._own.name)
        disk_pools = adaptation.former_disk_pools(theirs, terms, chosen)
        offer = offers.local_offer(offered.offer, adapted.vm, pools, disk_pools, node_name)
        missing, admission = adapted.missing_networks, self.host.admission
        for request in missing.values():
            await self._networks.check_new(request)
        nics = tuple(nic for nic in adapted.vm.nics if nic.network not in missing)
        vm = self.mapping(offer).local_vm().model_copy(update={"nics": nics})
        await admission.admit_stopped(vm)
        await admission.networks.check(vm, f"cannot connect {vm.name}", arriving=True)
        if offer.running:
            admission.networks.check_addresses(vm, f"cannot connect {vm.name}")
        whole = vm.model_copy(update={"nics": adapted.vm.nics})
        placed = PlacedVm(whole, self._own.id, self._own.name)
        return Admitted(offer, adapted, Arrival(placed, published_ports(theirs)))

    def check_takeover(self, pairing: Pairing, vm: Vm) -> None:
        """Raise VmError unless this site may become the primary of *vm*, at its generation."""
        check_may_start_here(pairing)
        record = self._cluster.view(PRIMARIES).get(vm.id)
        copy = self._cluster.view(COPIES).get(copy_key(pairing.id, vm.id))
        rules.check_uncontested(pairing, vm.id, record, self._cluster.view(COPIES))
        rules.check_not_elsewhere(pairing, record, self.sites.pairings())
        rules.check_generation(vm.generation, record, clock.wall())
        known = max(record.generation if record else 0, copy.generation if copy else 0)
        if (record is not None and record.is_here) or vm.generation <= known:
            raise VmConflictError(
                f"cannot accept {vm.name}",
                why="this site runs the VM, or knows of a later change of its site",
                remedy="compare `novacron site status` at both sites",
            )

    def _terms(self, pairing: Pairing, offered: SiteOffer, vm: Vm) -> Terms:
        defaults, chosen = offered.defaults, offered.chosen
        policy = Policy(
            every_seconds=0,
            keep_seconds=0,
            pool_map=defaults.pools,
            network_map=defaults.networks,
        )
        terms = self._inspector.terms(pairing, vm, policy)
        return adaptation.with_chosen_networks(vm, terms, chosen.networks)

    def mapping(self, offer: Offer) -> StorageMapping:
        images = self.host.inventory.images.values()
        return offers.ProjectMapping(offer, images, self.host.pools.all())

    @contextlib.asynccontextmanager
    async def admitting(self, admitted: Admitted, vm: Vm) -> AsyncIterator[Vm]:
        """Connect *vm*, and hold its name and quota: no record counts a VM until it has arrived."""
        admission = self.host.admission
        offers.check_images_arrived(vm, self.host.inventory.images)
        for request in admitted.adapted.missing_networks.values():
            try:
                await self._networks.create(request)
            except VmConflictError:  # Another VM's migration may have created it just now.
                if request.name not in self._cluster.view(NETWORKS):
                    raise
        vm = vm.model_copy(update={"nics": admitted.adapted.vm.nics})
        await admission.admit_stopped(vm)
        async with admission.claiming(vm, Purpose.IMPORT):
            await admission.networks.check(vm, f"cannot connect {vm.name}", arriving=True)
            yield await self._reservations.adopt(vm, exactly=admitted.offer.running)


class SiteOrigin(Origin):
    """A node of another site. Its grants are read again at each step: a migration may take hours."""

    task_kind = ArriveFromSite

    def __init__(
        self, admission: SiteAdmission, pairing: Pairing, node: Node, offered: SiteOffer
    ) -> None:
        super().__init__(admission.host, admission.sites.peers(pairing.id), node.id)
        self.site, self._name = pairing.id, pairing.name
        self._admission, self._offered = admission, offered

    @property
    def caller(self) -> str:
        return f"site:{self._name}"

    def receipt(self, move: str, vm_id: VmId) -> str:
        return receipt_of(self.site, move, vm_id)

    def mapping(self, offer: Offer) -> StorageMapping:
        return self._admission.mapping(offer)

    @contextlib.asynccontextmanager
    async def admitting(self, vm: Vm) -> AsyncIterator[Vm]:
        pairing = self._admission.sites.pairing(self.site)
        admitted = await self._admission.examine(pairing, self._offered, "")
        # Not the VM of the first examination, whose pools may no longer be granted.
        vm = self.mapping(admitted.offer).local_vm()
        async with self._admission.admitting(admitted, vm) as connected:
            yield connected

    def generation(self, offer: Offer) -> int:
        self._admission.check_takeover(self._admission.sites.pairing(self.site), offer.machine)
        return offer.machine.generation
