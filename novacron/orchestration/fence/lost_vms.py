"""Chooses which VMs of lost nodes this node takes over now."""

from __future__ import annotations

import logging
import math
import random
from collections.abc import Callable, Collection, Mapping
from typing import Final

import trio

from novacron.cluster.fence.heartbeat import FailureDetector
from novacron.cluster.fence.known_owners import KnownOwners
from novacron.cluster.fence.owners import UNOWNED, Owner, ResourceOwners, Vacancy
from novacron.cluster.state.errors import StateError
from novacron.cluster.state.store import Entry, Expect, Put, Revision, StateStore
from novacron.orchestration.fence.contract import LocalVms
from novacron.orchestration.fence.core import VmView, backoff_seconds, may_take_over, next_step
from novacron.orchestration.fence.keys import OWNER_PREFIX, SPEC_PREFIX, TAKEN_PREFIX
from novacron.record import Record
from novacron.units import VmId

log = logging.getLogger("novacron.failover")

RECORDED_SPEC_SECONDS: Final = 10.0
"""A VM that is free for longer is ranked by its published spec: the catalog's may be outdated."""
SPEC_READS_PER_SECOND: Final = 50
"""Of all nodes together, for that reason. If each read all specs at once, leases would lapse."""
PARALLEL_READS: Final = 8
OTHERS_TURN_SECONDS: Final = 10.0
"""How long a node leaves the VMs that it has handed back to the nodes that rank after it."""
HAND_BACK_INTERVAL_SECONDS: Final = 600.0
"""A VM that comes back sooner waits for its registration: the other nodes did no better."""
EXPECT_SECONDS: Final = 30.0
"""For this long, a VM that its node is about to surrender is left to the node that has accepted it."""


class Choice(Record):
    """A VM to take over, with the published spec that this node has checked."""

    vacancy: Vacancy
    spec: Entry


class LostVms:
    def __init__(
        self,
        store: StateStore,
        node: str,
        hosted: LocalVms,
        detector: FailureDetector,
        known: KnownOwners,
        now: Callable[[], float],
    ) -> None:
        self._store = store
        self._node = node
        self._hosted = hosted
        self._detector = detector
        self._known = known
        self._owners = ResourceOwners(store, node, OWNER_PREFIX)
        self._now = now
        self._free: Mapping[str, Vacancy] = {}
        self._free_since: dict[str, float] = {}
        self._spec_due: dict[str, float] = {}
        """When this node reads the published spec of each VM that has been free for long."""
        self._specs: dict[VmId, Entry] = {}
        """The published specs that were read since each VM's vacancy began."""
        self._failed: dict[str, tuple[int, float]] = {}
        """Per VM: the number of failed starts here, and the time of the next attempt."""
        self._handed_back_at: dict[str, float] = {}
        self._expected_until: dict[str, float] = {}
        self.refusals: dict[str, str] = {}
        """Why this node cannot run each VM that is available for takeover."""

    def expect(self, ids: Collection[VmId]) -> None:
        """Take these VMs as soon as they are free, whatever this node's rank."""
        self._expected_until |= dict.fromkeys(ids, self._now() + EXPECT_SECONDS)

    def expected(self) -> Collection[str]:
        now, here = self._now(), self._hosted.vm_ids()
        self._expected_until = {
            id: until
            for id, until in self._expected_until.items()
            if now < until and id not in here
        }
        return self._expected_until.keys()

    async def fence_owners(self, lost: Collection[str]) -> None:
        """Find the VMs that may be taken over, and fence their nodes. Raises StateError.

        Even if none is for this node: a fence tells the nodes that date the lease's end later.
        """
        former, here = {*lost, UNOWNED}, self._hosted.vm_ids()
        owners = {
            id: owner
            for id, owner in self._known.others.items()
            if owner.node in former
            and next_step(self._node, VmView(owner.node, id in here), lost) == "take"
        }
        own = self._known.own
        self._failed = {id: one for id, one in self._failed.items() if id in owners or id in own}
        fences: dict[str, Revision | None] = {UNOWNED: None}
        for node in {owner.node for owner in owners.values()} - {UNOWNED}:
            if (fence := await self._detector.fence(node)) is not None:
                fences[node] = fence
        free = {
            id: Vacancy(one, fences[one.node]) for id, one in owners.items() if one.node in fences
        }
        now = self._now()
        self._specs = {id: one for id, one in self._specs.items() if free.get(id) == self._free[id]}
        self._free = free
        self._free_since = {id: self._free_since.get(id, now) for id in free}
        self._spec_due = {id: at for id, at in self._spec_due.items() if id in free}
        self.refusals = {id: why for id, why in self.refusals.items() if id in free}

    async def choose(self, lost: Collection[str]) -> dict[VmId, Choice]:
        """Return the free VMs whose turn has come, and that fit together.

        Every node ranks every VM, so that uses local copies where it can. Only a node whose turn
        has come reads the spec and checks it. Raises StateError.
        """
        now = self._now()
        ids = [VmId(id) for id in self._free if now >= self._failed.get(id, (0, now))[1]]
        handed_back = self._handed_back_at
        ids = [id for id in ids if now - handed_back.get(id, -math.inf) >= OTHERS_TURN_SECONDS]
        if not ids:
            return {}
        self._schedule_spec_reads(now)
        recent = [id for id in ids if now < self._spec_due.get(id, math.inf)]
        recorded = await self._hosted.recorded_specs(set(recent) - self._specs.keys())
        published = await self._read_specs([id for id in ids if id not in recorded])
        described, due = dict(sorted({**recorded, **_values(published)}.items())), []
        owners = {VmId(id): owner for id, owner in self._known.others.items()}
        ranks = await self._hosted.rank_vms(described, lost, owners)
        expected = self.expected()
        for id, rank in ranks.items():
            if id in expected:
                due.append(id)
            elif isinstance(rank, str):
                self._refuse(id, rank)
            elif may_take_over(rank, self._now() - self._free_since[id]):
                due.append(id)
        specs = await self._read_specs(due)
        if specs:
            for id, why in (await self._hosted.check_vms(_values(specs))).items():
                self._refuse(id, why)
                del specs[id]
        return {id: Choice(self._free[id], spec) for id, spec in specs.items()}

    def _schedule_spec_reads(self, now: float) -> None:
        overdue = [
            id
            for id, since in self._free_since.items()
            if now - since >= RECORDED_SPEC_SECONDS and id not in self._spec_due
        ]
        spread_seconds = self._detector.node_count * len(overdue) / SPEC_READS_PER_SECOND
        for id in overdue:
            # Seeded, so that a simulation repeats.
            share = random.Random(f"{self._node}/{id}").random()
            self._spec_due[id] = now + share * spread_seconds

    async def _read_specs(self, ids: Collection[VmId]) -> dict[VmId, Entry]:
        unread = [id for id in ids if id not in self._specs]
        failures: list[StateError] = []

        async def read_some() -> None:
            try:
                while unread and not failures:
                    id = unread.pop()
                    if (entry := await self._store.get(SPEC_PREFIX + id)) is not None:
                        self._specs[id] = entry
            except StateError as exc:
                failures.append(exc)

        async with trio.open_nursery() as nursery:
            for _ in unread[:PARALLEL_READS]:
                nursery.start_soon(read_some)
        if failures:
            raise failures[0]
        return {id: self._specs[id] for id in ids if id in self._specs}

    async def take_over(self, batch: Mapping[VmId, Choice]) -> Revision | None:
        """Make this node the owner of all VMs in *batch* or of none; return their token."""
        # A node that gave the VM up itself needs no takeover record.
        taken = [
            Put(f"{TAKEN_PREFIX}{vacancy.owner.node}/{id}", self._node.encode())
            for id, (vacancy, _) in batch.items()
            if vacancy.owner.node != UNOWNED
        ]
        token = await self._owners.take_over(
            {id: one.vacancy for id, one in batch.items()},
            *taken,
            only_if=[Expect(one.spec.key, one.spec.revision) for one in batch.values()],
        )
        if token is not None:
            for id in batch:
                self._known.note(id, Owner(self._node, token))
        return token

    async def without_conflicts(self, batch: Mapping[VmId, Choice]) -> Mapping[VmId, Choice]:
        """Return what is worth another try after the takeover of *batch* was refused."""
        left = {}
        for id, one in batch.items():
            self._specs.pop(id, None)
            if await self._known.read(id) == one.vacancy.owner:
                left[id] = one
        # If no other node was first, an owner has returned or changed a spec: the next pass sees it.
        return left if len(left) < len(batch) else {}

    async def read_own_token(self, id: VmId) -> Revision | None:
        """Return the VM's fencing token if this node owns it. Raises StateError."""
        owner = await self._known.read(id)
        return owner.token if owner is not None and owner.node == self._node else None

    async def read_spec(self, id: VmId) -> bytes | None:
        entry = await self._store.get(SPEC_PREFIX + id)
        return None if entry is None else entry.value

    async def read_former_node(self, id: VmId) -> str:
        """Return the lost node from which the VM was last taken, unless that has returned."""
        entries = (await self._store.list(TAKEN_PREFIX)).entries
        taken = [one for one in entries if one.key.endswith(id)]
        return max(taken, key=lambda one: one.revision).key.split("/")[-2] if taken else UNOWNED

    def leave_to_others(self, ids: Collection[VmId]) -> list[VmId]:
        """Return those of the VMs that are worth handing back, and do not choose them for a while.

        It does not count as their failure, and it happens once, so that no VM circles for ever.
        """
        now = self._now()
        since = now - HAND_BACK_INTERVAL_SECONDS
        recent = {id: at for id, at in self._handed_back_at.items() if at > since}
        found = [id for id in ids if id not in recent]
        self._handed_back_at = recent | dict.fromkeys(found, now)
        return found

    async def disown(self, id: VmId, token: Revision) -> Revision | None:
        """Make a VM unowned; return None if *token* is stale. Raises StateError."""
        return await self._owners.transfer(id, token, UNOWNED)

    async def hand_back(self, tokens: Mapping[VmId, Revision]) -> bool:
        """Make all of these VMs unowned, or none if a token is stale. Raises StateError."""
        token = await self._owners.disown(tokens)
        if token is not None:
            for id in tokens:
                self._known.note(id, Owner(UNOWNED, token))
        return token is not None

    def note_start(self, id: VmId) -> None:
        self._handed_back_at.pop(id, None)
        self._failed.pop(id, None)

    def note_failure(self, id: VmId, why: str) -> None:
        """Leave a VM that did not start here to other nodes, for longer after each failure."""
        failures = self._failed.get(id, (0, 0.0))[0] + 1
        self._failed[id] = failures, self._now() + backoff_seconds(failures)
        self._refuse(id, why)

    def _refuse(self, id: VmId, why: str) -> None:
        if self.refusals.get(id) != why:
            log.warning("cannot take over VM from a lost node: %s", why, extra={"vm": id})
        self.refusals[id] = why


def _values(specs: Mapping[VmId, Entry]) -> dict[VmId, bytes]:
    return {id: entry.value for id, entry in specs.items()}
