"""Finds the disks that a request means, or else the node that is to read them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from math import inf
from typing import Final

from novacron.errors import NovaCronError
from novacron.orchestration.backups import lineage
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.sources import BackupSources
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage, ask_each
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.saved_files.origins import (
    BackupOrigin,
    CopyOrigin,
    Origin,
    SnapshotOrigin,
)
from novacron.orchestration.saved_files.readers import Readers
from novacron.orchestration.saved_files.requests import OfSavedDisks
from novacron.orchestration.sites.copies.records import copy_key
from novacron.orchestration.sites.protection.requests import OfSiteCopy
from novacron.orchestration.sites.protection.wiring import ProtectionServices
from novacron.orchestration.vms.shared_volumes import SharedVolumes
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import short_name
from novacron.record import Record
from novacron.tasks.references import find, is_within
from novacron.vm.errors import VmNotFoundError

OFFER_SECONDS: Final = hang_timeout(3.0)


class ReaderOffer(PeerMessage):
    """The response of a node that can start a reader. Any other responds with an error."""

    readers: int = 0


OFFER: Final = PeerCall("files.offer", Empty, ReaderOffer)


class Elsewhere(Record):
    node: str


class OriginSearch:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        readers: Readers,
        library: BackupLibrary,
        sources: BackupSources,
        shared: SharedVolumes,
        sites: Callable[[], Awaitable[ProtectionServices]],
    ) -> None:
        self._host, self._context, self._readers = host, context, readers
        self._library, self._sources, self._shared, self._sites = library, sources, shared, sites
        OFFER.serve(context.peers, self._offer)

    async def find(
        self, request: OfSavedDisks, usable: lineage.Projects, *, may_forward: bool
    ) -> Origin | Elsewhere:
        """Raises NovaCronError. A request with a VM has been routed to that VM's node."""
        if request.vm and request.snapshot:
            vm = self._host.inventory.get(request.vm)
            own = {one.id: one for one in vm.snapshots if not (one.temporary or one.displaced)}
            listing = f"novacron vm snapshots {vm.name}"
            snapshot = find(request.snapshot, own, lambda one: one.name, "snapshot", listing)
            return SnapshotOrigin(self._host, self._shared, vm, snapshot)
        if request.site_copy:
            copy = OfSiteCopy(source=request.site_copy, site=request.site)
            return await self._find_copy(copy, request.at, may_forward)
        assert request.target
        assert request.source
        return await self._find_backup(
            request.target, request.source, request.at, usable, may_forward
        )

    async def _find_backup(
        self, name: str, source: str, at: float | None, usable: lineage.Projects, may_forward: bool
    ) -> Origin | Elsewhere:
        library, id = self._library, short_name(source).lower()
        target = await library.find_target(name)
        # Listing a target takes seconds, which each page of a folder must not.
        for origin in self._readers.origins():
            if isinstance(origin, BackupOrigin) and origin.disks["target"] == target.name:
                backup = origin.backup
                is_meant = backup.id == id and (at is None or backup.created_at <= at)
                is_open = is_within(source, backup.vm_name) and lineage.is_usable(backup, usable)
                if is_meant and is_open:
                    return origin
        if may_forward and (node := library.holds.browsing_node(target.name, id)):
            return Elsewhere(node)
        repository = library.repository(target)
        index = await library.list_all(target, repository.index)
        listed = {one.id: one for one in index.backups}
        chosen = library.choose(library.with_owners(index), target.name, source, at, usable)
        origin = BackupOrigin(library, self._sources, repository, index, listed[chosen.id])
        if may_forward and not self._readers.has(origin):
            node = library.holds.browsing_node(target.name, chosen.id)
            if node := node or await self._stand_in():
                return Elsewhere(node)
        return origin

    async def _stand_in(self) -> str:
        """Return another node that can start a reader, if this one cannot."""
        try:
            await self._readers.check_can_start("cannot read files")
        except NovaCronError:
            peers = self._context.peers
            offers, _ = await ask_each(
                peers.round_trips(),
                lambda node: OFFER.call(peers, node, Empty()),
                limit_seconds=OFFER_SECONDS,
            )
            # The same from every node, so that two requests for one backup share a reader.
            return min(offers, key=lambda node: (offers[node].readers, node), default="")
        return ""

    async def _offer(self, node: str, request: Empty) -> ReaderOffer:
        await self._readers.check_can_start("cannot read files")
        return ReaderOffer(readers=len(self._readers.origins()))

    async def _find_copy(
        self, request: OfSiteCopy, at: float | None, may_forward: bool
    ) -> Origin | Elsewhere:
        sites = await self._sites()
        copy, site = await sites.administration.held_copy(request)
        if may_forward and copy.holder != self._context.own.id:
            return Elsewhere(copy.holder)
        holder = sites.holder
        stored = holder.stored(copy := await holder.read(copy_key(copy.pairing, copy.vm_id)))
        limit = inf if at is None else at
        if not (early := [one for one in await stored.rounds() if one.received_at <= limit]):
            raise VmNotFoundError(
                f"the copy of {copy.name} has no round"
                + ("" if at is None else " up to that time"),
                remedy=f"see `novacron site rounds {copy.name}`",
                missing="site_round",
            )
        return CopyOrigin(self._context.cluster, copy, site, stored, early[-1])
