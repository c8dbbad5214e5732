"""Serves the calls and streams of other sites. Every key begins with the caller's own pairing."""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

import trio
from pydantic import ValidationError

from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.errors import NovaCronError
from novacron.observe import Counter
from novacron.orchestration.availability.replication.blocks import ROUND_ERRORS, describe_failure
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.frame.records.primaries import PRIMARIES, Primary
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.copies import locks, messages, placement, rules
from novacron.orchestration.sites.copies.directory import CopyDirectory, holder_lost_error
from novacron.orchestration.sites.copies.former_senders import FormerSenders
from novacron.orchestration.sites.copies.holder import Holder
from novacron.orchestration.sites.copies.messages import (
    Acceptance,
    EndNotice,
    KeptRounds,
    OfCopy,
    Offer,
    Proposal,
    RoundNotes,
    Verdict,
)
from novacron.orchestration.sites.copies.placement import RoomSurvey
from novacron.orchestration.sites.copies.records import COPIES, Copy, Ending, copy_key, live_copies
from novacron.orchestration.sites.copies.storage_limit import used_bytes
from novacron.orchestration.sites.pairing.site_peers import SiteCaller, Sites
from novacron.orchestration.sites.rounds.frames import Channel, RoundInterruptedError
from novacron.orchestration.sites.rounds.receiver import receive_round, refuse
from novacron.pacing import clock
from novacron.parsing.project_names import project_of
from novacron.units import MIB, VmId
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnresponsiveError
from novacron.vm.site_copies.manifest import Manifest
from novacron.vm.spec import Image

log = logging.getLogger("novacron.sites")

MAX_INCOMING_ROUNDS: Final = 16
"""Of one partner on one node."""
HEADER_SECONDS: Final = 60.0
MAX_ERROR_CHARACTERS: Final = 1000
CLOCK_STEP_SECONDS: Final = 2.0
"""A smaller change of the offset is the link's jitter, and not worth a write."""
STATED: Final = {
    "name",
    "tags",
    "generation",
    "owner_generation",
    "size_bytes",
    "memory_bytes",
    "cpus",
    "runs",
    "networks",
    "other_holders",
}
"""What a copy's record takes from each offer."""

RECEIVED = Counter(
    "novacron_site_received_rounds_total",
    "Rounds that this node has received from another site, by result: done, interrupted or failed.",
    ("site", "result"),
)


class Reception:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        sites: Sites,
        holder: Holder,
        directory: CopyDirectory,
        survey: RoomSurvey,
    ) -> None:
        self._capacity = directory.capacity
        self._inventory, self._pools = host.inventory, host.pools
        self._own, self._cluster = context.own, context.cluster
        self._sites, self._holder, self._directory, self._survey = sites, holder, directory, survey
        self._former_senders = FormerSenders(context.cluster, sites)
        sites.serve(messages.SUCCESSOR, self._former_senders.answer)
        sites.serve(messages.CHECK, self._check)
        sites.serve(messages.OFFER, self._offer)
        sites.serve(messages.END, self._end)
        sites.serve(messages.LIST, self._list)
        sites.serve_streams(messages.ROUND_SERVICE, self._receive)

    async def _check(self, caller: SiteCaller, proposal: Proposal) -> Verdict:
        pairing = caller.pairing
        used = used_bytes(self._cluster, pairing.id)
        warnings = rules.review(pairing, proposal, set(self._cluster.view(NETWORKS)), used)
        rooms = await self._survey.query()
        present = {pool.name for room in rooms.values() for pool in room.pools}
        for name in set(proposal.policy.pool_map.values()) - present:
            raise VmInvalidError(
                f"no node of the receiving site has pool {name}",
                remedy="check `novacron pool list` there, or change --map-pool",
            )
        placement.usable_places(pairing, rooms, live_copies(self._cluster.view(COPIES), pairing.id))
        return Verdict(
            warnings=tuple(text[:2000] for text in warnings),
            min_history_seconds=pairing.grants.min_history_seconds,
        )

    async def _primary(self, vm_id: VmId) -> Primary | None:
        if vm_id in self._cluster.view(VMS):
            await self._cluster.refresh()  # It may just have left this site.
        return (await (await self._cluster.start()).read(PRIMARIES, vm_id))[0]

    def _check_not_own(self, pairing: Pairing, id: str, name: str, primary: Primary | None) -> None:
        is_own = id in self._inventory.vms or id in self._cluster.view(VMS)
        rules.check_not_own(pairing, name, primary, is_own=is_own)

    async def _offer(self, caller: SiteCaller, offer: Offer) -> Acceptance:
        pairing, offset = caller.pairing, offer.clock - clock.wall()
        primary = await self._primary(offer.vm_id)
        is_known = copy_key(pairing.id, offer.vm_id) in self._cluster.view(COPIES)
        if is_known and primary and primary.is_here and primary.generation > offer.generation:
            return Acceptance(primary_generation=primary.generation, clock=clock.wall())
        self._check_not_own(pairing, offer.vm_id, offer.name, primary)
        await self._former_senders.ask_about(pairing, offer.vm_id, offer.generation)
        rules.check_uncontested(
            pairing, offer.vm_id, primary, self._cluster.view(COPIES), offer.generation
        )
        rules.check_generation(offer.generation, primary, clock.wall())
        if primary is not None and primary.awaits_seed(clock.wall()):
            raise VmUnresponsiveError(
                f"the receiving site is not ready for a round of {offer.name}",
                why="it is making the VM's former disks the base of the copy",
                remedy="wait for the next round",
            )
        rules.check_storage(pairing)
        copy = await self._directory.find_or_create(pairing, offer)

        def accept(old: Copy | None) -> Copy:
            # The record of now: a promotion may have decided meanwhile.
            current = self._cluster.view(PRIMARIES).get(offer.vm_id)
            old = locks.after_offer(old or copy, offer, current)
            rules.check_sender(old, offer, primary)
            stated = offer.model_dump(include=STATED)
            if abs(offset - old.clock_offset_seconds) > CLOCK_STEP_SECONDS:
                stated["clock_offset_seconds"] = offset
            return old.model_copy(
                update=stated
                | {"policy": offer.policy.stored(), "ended_at": None, "ending": Ending()}
            )

        copy = await (await self._cluster.start()).update(COPIES, copy.key, accept) or copy
        if not self._directory.is_holder_up(copy):
            raise holder_lost_error(copy)
        if is_holder := copy.holder == self._own.id:
            await self._check_room(pairing, copy)
        grant = rules.missing_grant(pairing, copy, primary)
        return Acceptance(
            holder=copy.holder,
            holder_name=copy.holder_name,
            is_holder=is_holder,
            clock=clock.wall(),
            shortage=self._capacity.recent_shortage(pairing.id),
            missing_grant=grant.why,
            lacks_grant=grant.is_fault,
        )

    async def _check_room(self, pairing: Pairing, copy: Copy) -> None:
        """Refuse before the sender takes a snapshot for nothing."""
        try:
            rules.check_pool(pairing, copy.pool)
            self._check_not_crowded(pairing, copy.key)
            pool = self._pools.get(copy.pool)
            await self._pools.require_space(pool, MIB, f"the copy of {copy.name}")
            await self._holder.limit.check(pairing, copy, self._holder.store(copy.pool))
        except NovaCronError as exc:
            self._holder.note_outcome(pairing, copy, str(exc))
            raise

    def _check_not_crowded(self, pairing: Pairing, key: str) -> None:
        if len(self._holder.receiving(pairing.id) - {key}) >= MAX_INCOMING_ROUNDS:
            raise VmUnresponsiveError(
                f"{self._own.name} takes no further round now",
                why=f"it is receiving {MAX_INCOMING_ROUNDS} from this site, which is the limit",
                remedy="wait for the next round",
            )

    async def _end(self, caller: SiteCaller, request: EndNotice) -> Empty:
        """It deletes nothing: the history then runs out by this site's clock."""
        ending = Ending(**request.model_dump(include=set(Ending.model_fields)))

        def end(old: Copy | None) -> Copy | None:
            if old is None or request.generation < old.generation:
                return old
            return old.model_copy(
                update={"ended_at": old.ended_at or clock.wall(), "ending": ending}
            )

        key = copy_key(caller.pairing.id, request.vm_id)
        await (await self._cluster.start()).update(COPIES, key, end)
        return Empty()

    async def _list(self, caller: SiteCaller, request: OfCopy) -> KeptRounds:
        key = copy_key(caller.pairing.id, request.vm_id)
        return KeptRounds(rounds=tuple(await self._directory.rounds(key)))

    async def _receive(self, caller: SiteCaller, stream: ByteStream) -> None:
        pairing, copy = caller.pairing, None
        try:
            vm_id = await _read_vm_id(stream)
        except (trio.BrokenResourceError, trio.TooSlowError):
            return  # It was opened beside an offer, which has failed or led to another holder.
        try:
            key = copy_key(pairing.id, vm_id)
            self._directory.get(key)
            self._check_not_crowded(pairing, key)
            async with self._holder.writing(pairing, key) as (copy, limit_bytes):
                await receive_round(
                    stream,
                    self._holder.stored(copy),
                    limit_bytes=limit_bytes,
                    images=self._images_for(pairing),
                    approve=partial(self._approve, copy),
                )
                RECEIVED.inc(pairing.name, "done")
                self._holder.note_outcome(pairing, copy, "")
        except RoundInterruptedError:
            # Also when the sender gives way to a migration. If no round follows, the copy gets late.
            RECEIVED.inc(pairing.name, "interrupted")
        except ROUND_ERRORS as exc:
            RECEIVED.inc(pairing.name, "failed")
            why = describe_failure(exc)[:MAX_ERROR_CHARACTERS]
            if copy is None:
                log.info("refused a round from site %s: %s", pairing.name, why)
                if isinstance(exc, NovaCronError):
                    await refuse(Channel(stream), exc)
            else:
                self._holder.note_outcome(pairing, copy, why)

    async def _approve(self, begun: Copy, manifest: Manifest) -> None:
        """Runs again just before the commit, when the VM may have another owner or site."""
        pairing = self._sites.pairing(begun.pairing)
        if pairing.state != "paired":
            raise VmConflictError("the receiving site has revoked the pairing")
        notes = parse_notes(manifest)
        copy, primary = await self._holder.read(begun.key), await self._primary(begun.vm_id)
        rules.check_storage(pairing)
        rules.check_pool(pairing, copy.pool)
        self._check_not_own(pairing, copy.vm_id, copy.name, primary)
        rules.check_sender(copy, notes, primary)
        if copy.ended_at is not None or copy.created_at != begun.created_at:
            # Or a round would be younger than the end, from which the last one's time is counted.
            raise VmConflictError(
                f"the copy of {copy.name} takes no round", why="the round was not offered first"
            )

    def _images_for(self, pairing: Pairing) -> list[Image]:
        """A round shows which of its blocks an image has, so only those of granted projects count."""
        projects, known = pairing.grants.projects, self._cluster.view(PROJECTS)
        shared = {name.lower() for one in projects if one in known for name in known[one].images}
        return [
            image
            for image in self._inventory.images.values()
            if project_of(image.name) in projects or image.name.lower() in shared
        ]


def parse_notes(manifest: Manifest) -> RoundNotes:
    """Return the generations and networks that came with a round. Raises VmInvalidError."""
    try:
        return RoundNotes.model_validate(manifest.extra)
    except ValidationError as exc:
        first = exc.errors(include_input=False)[0]
        raise VmInvalidError(
            "invalid round",
            why=f"{'.'.join(map(str, first['loc']))}: {first['msg']}",
            remedy="run the same release at both sites",
        ) from exc


async def _read_vm_id(stream: ByteStream) -> VmId:
    data = b""
    with trio.fail_after(HEADER_SECONDS):
        while len(data) < messages.VM_ID_BYTES:
            if not (piece := await stream.receive_some(messages.VM_ID_BYTES - len(data))):
                raise trio.BrokenResourceError
            data += piece
    return VmId(data.decode("ascii", "replace"))
