"""The copies of this site, from any of its nodes: find, list, lock and discard them."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Final

import trio

from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.sites.copies import locks, placement, rules
from novacron.orchestration.sites.copies.capacity import Capacity
from novacron.orchestration.sites.copies.holder import Holder, discarded
from novacron.orchestration.sites.copies.messages import (
    ROUNDS,
    SETTLE,
    CopyRef,
    KeptRound,
    Offer,
    OfferedPolicy,
)
from novacron.orchestration.sites.copies.placement import RoomSurvey
from novacron.orchestration.sites.copies.records import COPIES, Copy, Policy, copy_key, live_copies
from novacron.pacing import clock
from novacron.parsing.project_names import project_of
from novacron.vm.errors import VmCapacityError, VmNotFoundError, VmUnavailableError
from novacron.vm.networks.drivers import driver_of
from novacron.vm.site_copies.copy import SiteCopy
from novacron.vm.spec import Vm

HOLDER_SECONDS: Final = 20.0


def holder_lost_error(copy: Copy) -> VmUnavailableError:
    return VmUnavailableError(
        f"the copy of {copy.name} is unavailable",
        why=f"its holder {copy.holder_name} is unreachable",
        remedy=f"bring {copy.holder_name} back; if it is lost for good, run `novacron site discard {copy.name}` "
        "at its site, and the next round begins a new copy on another node",
    )


def offer_of(vm: Vm, policy: Policy, generation: int, other_holders: tuple[str, ...] = ()) -> Offer:
    return Offer(
        vm_id=vm.id,
        generation=generation,
        owner_generation=vm.current_generation(),
        name=vm.name,
        tags=vm.tags,
        pool=vm.pool,
        size_bytes=sum(disk.size_bytes for disk in vm.disks),
        memory_bytes=vm.memory_bytes,
        cpus=vm.cpus,
        runs=vm.wanted == "running",
        networks={nic.id: driver_of(nic).network_name for nic in vm.nics},
        other_holders=other_holders,
        policy=OfferedPolicy.of(policy),
        clock=clock.wall(),
    )


class CopyDirectory:
    def __init__(
        self, context: NodeContext, holder: Holder, survey: RoomSurvey, capacity: Capacity
    ) -> None:
        self._own, self._peers, self._cluster = context.own, context.peers, context.cluster
        self._holder, self._survey, self.capacity = holder, survey, capacity
        self._placing = trio.Lock()
        """One new copy at a time, so that the next finds the memory that it leaves."""
        SETTLE.serve(self._peers, self._serve_settle)
        ROUNDS.serve(self._peers, lambda node, request: holder.rounds(request.key))

    async def _serve_settle(self, node: str, request: CopyRef) -> Empty:
        await self._holder.settle(request.key)
        return Empty()

    def get(self, key: str) -> Copy:
        """Return a copy's record, which may be stale. Raises VmNotFoundError."""
        return _existing(self._cluster.view(COPIES).get(key))

    def is_holder_up(self, copy: Copy) -> bool:
        return copy.holder == self._own.id or copy.holder in self._peers.round_trips()

    async def rounds(self, key: str) -> list[KeptRound]:
        """Return a copy's rounds, oldest first. Raises VmError."""
        copy = self.get(key)
        if copy.holder == self._own.id:
            return list((await self._holder.rounds(key)).rounds)
        try:
            found = await ROUNDS.call(
                self._peers, copy.holder, CopyRef(key=key), timeout_seconds=HOLDER_SECONDS
            )
        except NetworkError as exc:
            raise holder_lost_error(copy) from exc
        return list(found.rounds)

    async def lock(self, key: str, reason: str) -> Copy:
        """Abort a round under way; until :meth:`unlock`, the copy neither gains nor loses one.

        Raises NovaCronError, and then leaves the lock as it was.
        """
        before = _existing((await (await self._cluster.start()).read(COPIES, key))[0])
        copy = await self._change(key, lambda old: old.model_copy(update={"locked": reason}))
        try:
            if copy.holder == self._own.id:
                await self._holder.settle(key)
            else:
                await SETTLE.call(self._peers, copy.holder, CopyRef(key=key))
        except BaseException as exc:
            undo = {"locked": before.locked}
            with (
                trio.move_on_after(HOLDER_SECONDS, shield=True),
                contextlib.suppress(NovaCronError),
            ):
                await self._change(key, lambda old: old.model_copy(update=undo))
            if isinstance(exc, NetworkError):
                raise holder_lost_error(copy) from exc
            raise
        return copy

    async def unlock(self, key: str) -> None:
        """End :meth:`lock`. The copy of a VM that has come stays locked, as its earlier history."""
        primary, _ = await (await self._cluster.start()).read(PRIMARIES, key.partition("/")[2])
        await self._change(key, lambda old: locks.after_arrival(old, primary))

    async def discard(self, key: str) -> None:
        """Have a copy deleted with all its rounds, once its holder is up. Not for partners."""
        await self._change(key, discarded)

    async def _change(self, key: str, change: Callable[[Copy], Copy]) -> Copy:
        collections = await self._cluster.start()
        copy = await collections.update(COPIES, key, lambda old: change(_existing(old)))
        assert copy is not None
        return copy

    async def find_or_create(self, pairing: Pairing, offer: Offer, *, here: bool = False) -> Copy:
        """Return the copy for *offer*. A new one gets its holder, which *here* makes this node."""
        collections, key = await self._cluster.start(), copy_key(pairing.id, offer.vm_id)
        copy, _ = await collections.read(COPIES, key)
        if copy is not None and not copy.discarded:
            return copy
        rooms = {self._own: await self._survey.own_room()} if here else await self._survey.query()
        free = await self.capacity.query()

        def create(old: Copy | None) -> Copy:
            if old is not None and not old.discarded:
                return old
            existing = live_copies(self._cluster.view(COPIES), pairing.id)
            if len(existing) >= rules.MAX_COPIES:
                raise VmCapacityError(
                    f"the receiving site takes no copy of {offer.name}",
                    why=f"it holds {rules.MAX_COPIES} copies of this site, which is the limit",
                    remedy="protect fewer VMs, and have unused copies discarded there",
                )
            return _new_copy(
                pairing, offer, *placement.choose_place(pairing, offer, rooms, existing, free)
            )

        async with self._placing:
            return _existing(await collections.update(COPIES, key, create))

    @contextlib.asynccontextmanager
    async def seeding(
        self, pairing: Pairing, vm: Vm, policy: Policy
    ) -> AsyncIterator[tuple[SiteCopy, int] | None]:
        """Prepare and unlock the copy of a local VM that now runs at the partner.

        Yields its files and the storage limit for them, or None if another node holds it. That
        node keeps it, with its history, and the first round is compared with its latest.
        """
        rules.check_storage(pairing)
        copy = await self.find_or_create(pairing, offer_of(vm, policy, 0), here=True)
        await self._change(
            copy.key, lambda old: old.model_copy(update={"locked": "", "ended_at": None})
        )
        if copy.holder != self._own.id:
            yield None
            return
        async with self._holder.writing(pairing, copy.key) as (copy, limit_bytes):
            yield self._holder.stored(copy), limit_bytes


def _new_copy(pairing: Pairing, offer: Offer, holder: Node, pool: str) -> Copy:
    return Copy(
        pairing=pairing.id,
        vm_id=offer.vm_id,
        name=offer.name,
        tags=offer.tags,
        holder=holder.id,
        holder_name=holder.name,
        pool=pool,
        project=project_of(offer.name),
        policy=offer.policy.stored(),
        size_bytes=offer.size_bytes,
        memory_bytes=offer.memory_bytes,
        cpus=offer.cpus,
        runs=offer.runs,
        created_at=clock.wall(),
    )


def _existing(copy: Copy | None) -> Copy:
    if copy is None or copy.discarded:
        raise VmNotFoundError(
            "the copy does not exist",
            remedy="list the copies with `novacron site status`",
            missing="site_copy",
        )
    return copy
