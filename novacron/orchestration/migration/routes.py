"""What differs, at the source, between a migration within the cluster and one to another site."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.hooks import Hook
from novacron.orchestration.migration.bitmaps import BitmapTransfer
from novacron.orchestration.migration.history import VmHistoryTransfer
from novacron.orchestration.migration.messages import (
    OFFER,
    WITHDRAW,
    Lack,
    MigrationRef,
    OfferResponse,
)
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.migration.records import SiteTarget
from novacron.orchestration.migration.shared_storage import SharedStorage
from novacron.units import VmId
from novacron.vm.errors import VmConflictError
from novacron.vm.live.mirroring import Mirror
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm

if TYPE_CHECKING:
    from novacron import responses


class Route(Protocol):
    @property
    def peers(self) -> Peers: ...

    async def find_node(self, reference: str) -> Node: ...

    def travelling(self, vm: Vm) -> Vm:
        """Return *vm* without what stays behind."""

    async def complete(self, offer: Offer, node: Node) -> Offer:
        """Add to the description of a VM what depends on its destination. Raises VmError."""

    async def send_offer(self, node: Node, offer: Offer) -> OfferResponse: ...

    async def send_history(self, vm: Vm, move: Move) -> None: ...

    async def before_handover(
        self, task_id: str, offer: Offer, guest: Guest, move: Move, mirrors: Sequence[Mirror]
    ) -> None:
        """Called once the disks are in sync, while the guest still runs."""

    async def call_off(self, vm_id: VmId, move: Move) -> None:
        """End a migration that has not handed the VM over. Raises NovaCronError."""

    async def has_taken(self, vm_id: VmId, move: Move) -> bool:
        """Return whether the VM was taken over; if not, it never is. Raises NovaCronError."""


class SiteRoute(Route, Protocol):
    async def plan(self, vm: Vm, lacks: Sequence[Lack] | None) -> responses.Plan:
        """Return what ends when *vm* leaves, given what the other site has said that it *lacks*."""

    async def record_departure(self, vm_id: VmId, move: Move) -> None:
        """Record that the other site runs the VM, which sends it to the trash here."""

    async def reclaim(self, vm_id: VmId, move: Move) -> bool:
        """Keep a VM without the other site's answer. Return whether it may run here."""


class ClusterRoute:
    def __init__(
        self,
        peers: Peers,
        storage: SharedStorage,
        history: VmHistoryTransfer,
        bitmaps: BitmapTransfer,
    ) -> None:
        self.peers = peers
        self._storage, self._history, self._bitmaps = storage, history, bitmaps

    async def find_node(self, reference: str) -> Node:
        return await self.peers.find_node(reference)

    def travelling(self, vm: Vm) -> Vm:
        return vm

    async def complete(self, offer: Offer, node: Node) -> Offer:
        return await self._storage.add_shared_pools(offer, node)

    async def send_offer(self, node: Node, offer: Offer) -> OfferResponse:
        return await OFFER.call(self.peers, node.id, offer)

    async def send_history(self, vm: Vm, move: Move) -> None:
        await self._history.send_ahead(vm, move)

    async def before_handover(
        self, task_id: str, offer: Offer, guest: Guest, move: Move, mirrors: Sequence[Mirror]
    ) -> None:
        await self._bitmaps.send(offer.machine, guest, move, mirrors, is_live=offer.running)

    async def call_off(self, vm_id: VmId, move: Move) -> None:
        await self.has_taken(vm_id, move)

    async def has_taken(self, vm_id: VmId, move: Move) -> bool:
        request = MigrationRef(move=move.id, id=vm_id)
        return (await WITHDRAW.call(self.peers, move.node, request)).taken


class Routes:
    def __init__(
        self,
        context: NodeContext,
        storage: SharedStorage,
        history: VmHistoryTransfer,
        bitmaps: BitmapTransfer,
    ) -> None:
        self._cluster = ClusterRoute(context.peers, storage, history, bitmaps)
        self._hook: Hook[Callable[[SiteTarget], SiteRoute]] = context.hooks.route_to_site

    def _to_site(self, site: SiteTarget) -> SiteRoute:
        if (route_to := self._hook.loaded) is None:
            raise self._hook.unavailable_error()
        return route_to(site)

    def to(self, site: SiteTarget | None) -> Route:
        return self._cluster if site is None else self._to_site(site)

    def of(self, move: Move) -> Route:
        return self.of_site(move) if move.site else self._cluster

    def of_site(self, move: Move) -> SiteRoute:
        return self._to_site(SiteTarget(pairing=move.site))

    def note_fallback(self, result: responses.MigrationResult, node: Node, began: float) -> None:
        """Add a warning to *result* if the migration's data has left the data network."""
        if fallback := self._cluster.peers.data_fallback(node.id, began):
            result["warning"] = f"warning: {fallback}"

    async def reclaim(self, vm: Vm) -> bool:
        """Keep a VM without the destination's answer, and return whether this site may run it."""
        if vm.move is None or not vm.move.site:
            return True
        try:
            await self._hook.use()  # Right after READY, it may not have loaded yet.
            return await self.of_site(vm.move).reclaim(vm.id, vm.move)
        except NovaCronError:
            return False


def check_arrival_recorded(vm: Vm) -> None:
    """Raise VmConflictError while only this node knows that *vm* has come from another site."""
    if vm.move is not None and vm.move.site and vm.move.has_arrived:
        raise VmConflictError(
            f"cannot migrate {vm.name}",
            why=f"its arrival from {vm.move.node_name} is not in the cluster state yet",
            remedy="try again in a moment; it needs a quorum, see `novacron cluster status`",
        )
