"""One round of one VM: offers it to the other site, and sends it to the copy's holder."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Collection
from typing import Final

import trio

from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.availability.replication.blocks import ROUND_ERRORS
from novacron.orchestration.backups.network_definitions import definitions_for
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.primaries import PRIMARIES, Primary
from novacron.orchestration.frame.spec_versions import check_spec_supported
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.sites.copies.directory import offer_of
from novacron.orchestration.sites.copies.messages import (
    END,
    MAX_OTHER_HOLDERS,
    OFFER,
    ROUND_SERVICE,
    Acceptance,
    EndNotice,
    Offer,
)
from novacron.orchestration.sites.copies.records import copy_key
from novacron.orchestration.sites.pairing.messages import MAX_ROOTS
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE, SitePeers, Sites
from novacron.orchestration.sites.pairing.trust import root_hashes
from novacron.orchestration.sites.protection.records import (
    PROTECTIONS,
    Confirmation,
    Protection,
    protections_of,
)
from novacron.orchestration.sites.rounds.sender import Progress as Counters
from novacron.orchestration.sites.rounds.sender import RoundSender, SentRound
from novacron.pacing import clock
from novacron.pacing.rates import Bucket
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.archive.members import portable_spec
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.versions import SITES_SPEC_VERSION, required_version

CALL_SECONDS: Final = 45.0

SupersededListener = Callable[[str, VmId, int], Awaitable[None]]
"""Takes the pairing, the VM's id and the generation at which that site says it is the primary."""


class Delivered(Record):
    round: SentRound
    holder_name: str
    clock_offset_seconds: float
    shortage: str
    confirmation: Confirmation


class Delivery:
    def __init__(self, context: NodeContext, sites: Sites, rounds: RoundSender) -> None:
        self._cluster, self._fence = context.cluster, Fence(context.hooks)
        self._sites, self._rounds = sites, rounds
        self._holders: dict[str, str] = {}
        self._versions: dict[tuple[str, str], int] = {}
        """By site and node: a spec version that the node is known to support."""
        self.on_superseded: list[SupersededListener] = []

    def _generation(self, vm_id: VmId) -> int:
        primary = self._cluster.view(PRIMARIES).get(vm_id)
        return primary.generation if primary else 0

    def _authorities(self, pairings: Collection[str]) -> tuple[str, ...]:
        paired = (one for one in self._sites.pairings() if one.state == "paired")
        return tuple(key for one in paired if one.id in pairings for key in root_hashes(one.trust))

    async def send(
        self, protection: Protection, vm: Vm, limit: Bucket, counters: Counters
    ) -> Delivered:
        """Return once the other site has committed a round. Raises one of ``ROUND_ERRORS``."""
        await self._fence.confirm_lease(vm.id, vm.name)
        await self._fence.confirm_owner(vm.id)
        pairing, peers = protection.pairing, self._sites.peers(protection.pairing)
        holders = protections_of(self._cluster.view(PROTECTIONS).values(), vm.id, vm.name, vm.tags)
        others = self._authorities(holders.keys() - {pairing})[:MAX_OTHER_HOLDERS]
        offer = offer_of(vm, protection.policy, self._generation(vm.id), others)
        async with contextlib.AsyncExitStack() as stack:
            accepted, stream = await self._offer_and_open(peers, pairing, offer, stack)
            offset = accepted.clock - clock.wall()
            if accepted.primary_generation is not None:
                for listener in self.on_superseded:
                    await listener(pairing, vm.id, accepted.primary_generation)
                raise VmConflictError(
                    f"site {peers.name} takes no round of {vm.name}",
                    why="the VM has been promoted there",
                    remedy="compare `novacron site status` at both sites",
                )
            await self._check_release(peers, accepted, vm)
            notes = offer.model_dump(include={"generation", "owner_generation", "policy"})
            primary = self._cluster.view(PRIMARIES).get(vm.id)
            handover = primary.handover if primary else None
            notes["running"] = handover.was_running if handover else vm.wanted == "running"
            notes["networks"] = definitions_for(vm, self._cluster.view(NETWORKS))
            stream = stream or await _open(peers, accepted.holder, stack)
            await stream.send_all(vm.id.encode())
            sent = await self._rounds.send(
                stream,
                vm.id,
                pairing,
                extra=notes,
                limit=limit,
                progress=counters,
                urgent=handover is not None,
            )
        confirmation = Confirmation(
            round=sent.id, missing_grant=accepted.missing_grant, lacks_grant=accepted.lacks_grant
        )
        return Delivered(sent, accepted.holder_name, offset, accepted.shortage, confirmation)

    async def _check_release(self, peers: SitePeers, accepted: Acceptance, vm: Vm) -> None:
        """Raise VmError if the holder is too old for *vm*: it would keep rounds that it cannot run."""
        spec, key = portable_spec(vm), (peers.name, accepted.holder)
        if (needed := required_version(spec)) > self._versions.get(key, SITES_SPEC_VERSION):
            holder = Node(accepted.holder, f"{peers.name}/{accepted.holder_name}")
            what = f"cannot copy {vm.name} to site {peers.name}"
            await check_spec_supported(peers, holder, spec, what)
            self._versions[key] = needed

    async def _offer_and_open(
        self, peers: SitePeers, pairing: str, offer: Offer, stack: contextlib.AsyncExitStack
    ) -> tuple[Acceptance, ByteStream | None]:
        """To save a round trip, open a stream to the last round's holder during the offer.

        The stream means nothing to the holder until it names a VM.
        """
        key = copy_key(pairing, offer.vm_id)
        holder, stream = self._holders.get(key, ""), None
        outcome: Acceptance | Exception

        async def open_early() -> None:
            nonlocal stream
            with contextlib.suppress(*ROUND_ERRORS):  # The second attempt reports it.
                stream = await _open(peers, holder, stack)

        async with trio.open_nursery() as nursery:
            if holder:
                nursery.start_soon(open_early)
            try:
                outcome = await self._offer(peers, key, offer)
            except ROUND_ERRORS as exc:
                outcome = exc  # Raised below: the nursery would wrap it in a group.
            if not (is_same := isinstance(outcome, Acceptance) and outcome.holder == holder):
                nursery.cancel_scope.cancel()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome, stream if is_same else None

    async def _offer(self, peers: SitePeers, key: str, offer: Offer) -> Acceptance:
        async def ask(node: str) -> Acceptance:
            fresh = offer.model_copy(update={"clock": clock.wall()})
            return await OFFER.call(peers, node, fresh, timeout_seconds=CALL_SECONDS)

        accepted = None
        if known := self._holders.pop(key, ""):
            # Another node of that site can say what has become of the holder.
            with contextlib.suppress(NetworkError):
                accepted = await ask(known)
        accepted = accepted or await ask(ANY_NODE)
        if accepted.holder and not accepted.is_holder:
            accepted = await ask(accepted.holder)
        if accepted.is_holder:
            self._holders[key] = accepted.holder
        elif accepted.primary_generation is None:
            raise VmUnavailableError(
                f"site {peers.name} has no holder for the copy of {offer.name}",
                why="the holder changed while the round was offered",
                remedy="wait for the next round",
            )
        return accepted

    async def untrack(self, pairing: str, vm_id: VmId) -> None:
        await self._rounds.untrack(vm_id, pairing)

    async def end(
        self, pairing: str, vm_id: VmId, primary: Primary | None, *, exists: bool
    ) -> None:
        """Tell the other site that no more rounds come, and why. Raises NovaCronError."""
        self._holders.pop(copy_key(pairing, vm_id), None)
        if primary is None or primary.is_here:
            request = EndNotice(
                vm_id=vm_id,
                generation=primary.generation if primary else 0,
                reason="unprotected" if exists else "deleted",
            )
        elif primary.pairing == pairing:
            return  # It has taken the VM itself.
        else:
            names = {one.id: one.name for one in self._sites.pairings()}
            request = EndNotice(
                vm_id=vm_id,
                generation=primary.generation,
                reason="moved",
                site_name=names.get(primary.pairing, ""),
                authorities=self._authorities([primary.pairing])[:MAX_ROOTS],
            )
        await END.call(self._sites.peers(pairing), ANY_NODE, request, timeout_seconds=CALL_SECONDS)

    async def predicted_rate(self, pairing: str, size_bytes: float) -> float | None:
        """Return what PBA expects the link to carry, in bytes per second."""
        with contextlib.suppress(NovaCronError):
            if band := await self._sites.peers(pairing).predict_rate(size_bytes):
                return band.median
        return None


async def _open(peers: SitePeers, holder: str, stack: contextlib.AsyncExitStack) -> ByteStream:
    stream = await stack.enter_async_context(await peers.open_stream(holder, ROUND_SERVICE))
    stream.yield_to_migrations()
    return stream
