"""The side of the site that migrates a VM away."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.cluster.state.errors import StateError
from novacron.files.stored import new_id
from novacron.orchestration.backups.network_definitions import definitions_for
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.primaries import Handover, Primary
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.task_plans import as_notes, plan_losses
from novacron.orchestration.migration.messages import (
    LEAVING,
    WITHDRAW,
    Lack,
    MigrationRef,
    OfferResponse,
)
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.migration.records import SiteTarget
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.routes import SiteRoute
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.sites.copies.messages import RoundNotes
from novacron.orchestration.sites.migration import messages
from novacron.orchestration.sites.migration.messages import SiteOffer
from novacron.orchestration.sites.migration.requests import MigrateVmToSite
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE, SitePeers, Sites
from novacron.orchestration.sites.protection.records import PROTECTIONS, protections_of
from novacron.orchestration.sites.recovery import core
from novacron.orchestration.sites.recovery.hearing import Hearing
from novacron.orchestration.sites.recovery.messages import Maps
from novacron.orchestration.sites.recovery.primaries import check_may_start, site_name
from novacron.orchestration.sites.recovery.site_changes import change_of_departure
from novacron.pacing import clock
from novacron.tasks.queue import Task
from novacron.units import VmId
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.live.mirroring import Mirror
from novacron.vm.networks.drivers import driver_of
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm
from novacron.vm.storage.drivers import driver_for

if TYPE_CHECKING:
    from novacron import responses


class Departures:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        sites: Sites,
        source: MigrationSource,
        hearing: Hearing,
    ) -> None:
        self.host, self.own, self.sites, self.source = host, context.own, sites, source
        self.hearing, self.hooks = hearing, context.hooks
        sites.serve(
            LEAVING, lambda caller, request: source.outgoing.report_status(caller.node.id, request)
        )

    def route_to(self, target: SiteTarget) -> SiteRoute:
        return RouteToSite(self, target)

    async def migrate(self, request: MigrateVmToSite, caller: str) -> Task:
        params, target = await self._resolve(request)
        return await self.source.migrate(params, caller, site=target)

    async def plan(self, request: MigrateVmToSite) -> responses.MovePlan:
        params, target = await self._resolve(request)
        plan = await self.source.dry_run(params, site=target)
        lacks = (await self.source.ask_site(params, target)).lacks if plan["fits"] else ()
        vm = self.host.inventory.get(params.vm)
        if notes := as_notes(await RouteToSite(self, target).plan(vm, lacks)):
            plan["warning"] = "; ".join(notes)
        return plan

    async def change(self, request: MigrateVmToSite) -> Change:
        vm = self.host.inventory.get(request.vm)
        await self.hearing.primaries.cluster.load()
        site = self.sites.pairing(request.site).name
        change = change_of_departure([vm], site, restarts=request.offline)

        async def as_judged_there() -> Change:
            params, target = await self._resolve(request)
            await self.source.check_departure(params, target)
            answer = await self.source.ask_site(params, target)
            verdicts = {vm.id: answer.lacks}
            judged = change_of_departure([vm], site, restarts=request.offline, verdicts=verdicts)
            return judged._replace(notes=[f"{vm.name}: {note}" for note in answer.notes])

        return change._replace(refine=as_judged_there)

    async def _resolve(self, request: MigrateVmToSite) -> tuple[MigrateVm, SiteTarget]:
        vm = self.host.inventory.get(request.vm)
        await self.hearing.primaries.cluster.load()
        pairing = self.sites.pairing(request.site)
        _check_maps(vm, request)
        await self.hearing.ask(pairing.id)
        target = SiteTarget(
            pairing=pairing.id, pool_map=request.pool_map, network_map=request.network_map
        )
        if not (node := request.to):
            route = RouteToSite(self, target)
            anywhere = Node(ANY_NODE, f"{pairing.name}/")
            vm = await self.source.find_steady_vm(vm.id)
            offer = await self.source.offers.build(route, vm, anywhere, offline=request.offline)
            node = (await messages.CHOOSE.call(route.peers, ANY_NODE, route.wrap(offer))).node
        options = request.model_dump(include={"max_downtime", "limit_bps", "offline"})
        return MigrateVm(vm=vm.id, to=node, **options), target


def _check_maps(vm: Vm, request: MigrateVmToSite) -> None:
    """A misspelt name must not send the VM to the default. Several VMs may share one map."""
    pools = {vm.pool, *(disk.pool for disk in vm.disks)}
    networks = {driver_of(nic).network_name for nic in vm.nics}
    for kind, mapped, used in (
        ("pool", request.pool_map, pools),
        ("network", request.network_map, networks),
    ):
        if mapped and used and not used & mapped.keys():
            raise VmInvalidError(
                f"cannot migrate {vm.name} to site {request.site}",
                why=f"--map-{kind} names {', '.join(mapped)}, but the VM uses {', '.join(sorted(used))}",
                remedy=f"write this site's {kind} before the =, and the other site's after it",
            )


class RouteToSite:
    """Only the destination node decides the handover. The site's record binds the other nodes."""

    def __init__(self, departures: Departures, target: SiteTarget) -> None:
        self._departures, self._target = departures, target
        self._hearing, self._primaries = departures.hearing, departures.hearing.primaries

    @property
    def peers(self) -> SitePeers:
        return self._departures.sites.peers(self._target.pairing)

    async def find_node(self, reference: str) -> Node:
        node = await self.peers.find_node(reference)
        return Node(node.id, f"{self.peers.name}/{node.name}")

    def travelling(self, vm: Vm) -> Vm:
        return vm.model_copy(update={"snapshots": (), "current": None})

    async def complete(self, offer: Offer, node: Node) -> Offer:
        vm = offer.machine
        if offer.running and vm.restart_needed:
            raise VmConflictError(
                f"cannot live-migrate {vm.name} to another site",
                why="some of its settings wait for a restart",
                remedy=f"run `novacron vm restart {vm.name}` first, or add --offline",
            )
        if vm.password is not None:
            raise VmConflictError(
                f"cannot migrate {vm.name} to another site yet",
                why="its seed still has the password for its first boot, which only this site can decrypt",
                remedy=f"wait until Windows is set up, and run: novacron vm edit {vm.name} --forget-password",
            )
        record = await self._primaries.read(vm.id)
        check_may_start(self._primaries.cluster, record, vm, "migrate")
        known = vm.current_generation(), record.generation if record else 0
        generation = core.later_generation(clock.wall(), *known)
        changes = {"machine": vm.model_copy(update={"generation": generation}), "same_storage": {}}
        return await self._with_whole_disks(offer.model_copy(update=changes))

    async def _with_whole_disks(self, offer: Offer) -> Offer:
        """Only an overlay directly on its image can travel alone: not one on a snapshot or in Ceph."""
        pools, vm = self._departures.host.pools, offer.machine
        stands_on, used_bytes, whole = dict(offer.stands_on), dict(offer.used_bytes), {}
        for disk in writable_disks(vm):
            if disk.id not in stands_on or not pools.get(disk.pool).capabilities.qcow2_volumes:
                stands_on.pop(disk.id, None)
                used_bytes[disk.id] = await driver_for(pools, disk.pool).chain_bytes(disk.file)
                whole[disk.id] = disk.model_copy(update={"image": None})
        vm = vm.model_copy(update={"disks": tuple(whole.get(one.id, one) for one in vm.disks)})
        changes = {"machine": vm, "stands_on": stands_on, "used_bytes": used_bytes}
        return offer.model_copy(update=changes)

    def wrap(self, offer: Offer) -> SiteOffer:
        vm, cluster, target = offer.machine, self._primaries.cluster, self._target
        protections = protections_of(cluster.view(PROTECTIONS).values(), vm.id, vm.name, vm.tags)
        policy = protections[target.pairing].policy if target.pairing in protections else None
        definitions = definitions_for(vm, cluster.view(NETWORKS))
        # These may be names in projects that the partner knows nothing of. It uses neither.
        shown = vm.model_copy(update={"former_names": (), "managed_by": {}})
        return SiteOffer(
            offer=offer.model_copy(update={"machine": shown}),
            notes=RoundNotes.model_validate({"networks": definitions}),
            defaults=Maps(pools=policy.pool_map, networks=policy.network_map) if policy else Maps(),
            chosen=Maps(pools=target.pool_map, networks=target.network_map),
        )

    async def send_offer(self, node: Node, offer: Offer) -> OfferResponse:
        return await messages.OFFER.call(self.peers, node.id, self.wrap(offer))

    async def send_history(self, vm: Vm, move: Move) -> None:
        """The graphs and the console's log stay at this site."""

    async def before_handover(
        self, task_id: str, offer: Offer, guest: Guest, move: Move, mirrors: Sequence[Mirror]
    ) -> None:
        """From here on no node of this site starts the VM, as by fail-over, without an answer."""
        vm = offer.machine
        await self._departures.source.bitmaps.drop_in_full_pools(vm, guest)
        handover = Handover(
            pairing=move.site,
            token=move.id,
            node=self._departures.own.id,
            task=task_id,
            was_running=vm.wanted == "running",
            destination=move.node,
        )

        def offered(old: Primary | None) -> Primary:
            begun = core.begun(old or core.unmoved(vm.name), handover)
            if begun is None or (new := core.offered(begun, move.id, vm.generation)) is None:
                raise VmConflictError(
                    f"cannot migrate {vm.name}",
                    why="the VM was switched or promoted meanwhile",
                    remedy="see `novacron task list` and `novacron site status`",
                )
            return new

        await self._primaries.change(vm.id, offered)

    async def call_off(self, vm_id: VmId, move: Move) -> None:
        # First what needs no link. Without a quorum, `standby` asks the destination later.
        with contextlib.suppress(StateError):
            await self._primaries.change(vm_id, lambda old: old and core.kept(old, move.id))
        await WITHDRAW.call(self.peers, move.node, MigrationRef(move=move.id, id=vm_id))

    async def has_taken(self, vm_id: VmId, move: Move) -> bool:
        # The record also ends the wait for a node that is lost, after a promotion at either site.
        record = await self._hearing.settle(vm_id, move.id)
        if record is None or _is_undecided(record, move):
            raise VmConflictError(f"site {self.peers.name} has not decided")
        vm = self._departures.host.inventory.get(vm_id)
        return core.is_left_over(record, vm.current_generation())

    async def plan(self, vm: Vm, lacks: Sequence[Lack] | None) -> responses.Plan:
        # The pairing may have ended since the handover, which must still be recorded.
        site = site_name(self._primaries.cluster, self._target.pairing)
        change = change_of_departure([vm], site, verdicts={vm.id: lacks})
        return await plan_losses(self._departures.hooks, change)

    async def record_departure(self, vm_id: VmId, move: Move) -> None:
        record = await self._primaries.read(vm_id)
        if record is not None and _is_undecided(record, move):
            await self._hearing.hear(move.site, vm_id, core.answer(record, is_taken=True))

    async def reclaim(self, vm_id: VmId, move: Move) -> bool:
        def reclaimed(old: Primary | None) -> Primary | None:
            if old is None or not _is_undecided(old, move):
                return old
            return core.reclaimed(old, new_id(), clock.wall())

        generation = self._departures.host.inventory.get(vm_id).current_generation()
        record = await self._primaries.change(vm_id, reclaimed)
        return record is not None and core.may_start(record, generation)


def _is_undecided(record: Primary, move: Move) -> bool:
    return record.handover is not None and record.handover.token == move.id
