"""Takes the VMs of lost nodes over in batches, and registers them one at a time.

No other node can take a VM between those steps, so one that would wait for long is handed back.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Final, Protocol, TypeVar

import trio

from novacron.cluster.fence.owners import UNOWNED
from novacron.cluster.state.store import MAX_CHANGES, Revision
from novacron.errors import NovaCronError
from novacron.orchestration.fence.contract import LocalVms
from novacron.orchestration.fence.lost_vms import Choice, LostVms
from novacron.orchestration.frame.containment import contained
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

log = logging.getLogger("novacron.failover")

Result = TypeVar("Result")

TAKEOVERS_PER_COMMIT: Final = MAX_CHANGES // 3
"""Each has up to three conditions: its owner, that node's fence, and its spec."""
SLOW_ADOPTION_SECONDS: Final = 5.0
"""A registration that takes longer suggests a hung pool, for which each VM would wait in turn."""
HAND_BACK_TIMEOUT_SECONDS: Final = 2.0
"""How long handing VMs back may delay a planned stop."""


class Engine(Protocol):
    """Documented in :class:`novacron.orchestration.fence.engine.Failover`."""

    def has_lease(self) -> bool: ...

    def is_leaving(self) -> bool: ...

    def start_soon(self, id: VmId) -> None: ...

    async def apply_change(self, change: Callable[[], Awaitable[Result]]) -> Result: ...


class Arrivals:
    """Shares the engine's fencing tokens (*owned*), its *published* specs and its owner *lock*."""

    def __init__(
        self,
        engine: Engine,
        hosted: LocalVms,
        lost_vms: LostVms,
        owned: dict[VmId, Revision],
        published: dict[VmId, bytes],
        lock: trio.Lock,
    ) -> None:
        self._engine = engine
        self._hosted = hosted
        self._lost_vms = lost_vms
        self._owned = owned
        self._published = published
        self._lock = lock
        self._chosen: Collection[VmId] = ()
        """Ids of the VMs that :meth:`take` is working on."""
        self._taken: set[VmId] = set()
        """Ids of the VMs that this run has taken over. Any other may have its latest disks here."""
        self._adopting: str | None = None
        self._in_doubt: set[VmId] = set()
        """Ids of the VMs that this node may own without knowing, as after an unanswered commit."""
        self._spent: dict[VmId, Revision] = {}
        """Tokens of unconfirmed hand-backs. Their commit may still apply, so no VM starts on one."""

    @property
    def is_adopting(self) -> bool:
        """Whether a registration holds the owner lock, which may hang with its pool."""
        return self._adopting is not None

    def is_in_doubt(self, id: VmId) -> bool:
        return id in self._in_doubt

    async def take(self, chosen: Mapping[VmId, Choice]) -> None:
        """Become the owner of all *chosen* VMs before the next node's turn, then register them."""
        self._chosen, items = chosen, list(chosen.items())
        self._taken &= self._owned.keys() | self._in_doubt
        tokens: dict[VmId, Revision] = {}
        try:
            for start in range(0, len(items), TAKEOVERS_PER_COMMIT):
                with contained("take VMs over"):
                    batch = dict(items[start : start + TAKEOVERS_PER_COMMIT])
                    tokens |= await self._become_owner(batch)
            for id, token in tokens.items():
                vacancy, spec = chosen[id]
                with contained("take a VM over", id):
                    async with self._lock:
                        # Under another token, the spec may have changed since it was read.
                        if self._owned.get(id) == token:
                            await self._adopt(id, spec.value, vacancy.owner.node)
        finally:
            self._chosen = ()

    async def _become_owner(self, batch: Mapping[VmId, Choice]) -> dict[VmId, Revision]:
        while batch:
            async with self._lock:
                here = self._hosted.vm_ids()
                # A migration of the VM, to or from this node, must have cleaned up first.
                batch = {
                    id: one
                    for id, one in batch.items()
                    if id not in here and not self._hosted.is_busy(id)
                }
                if not batch or not self._engine.has_lease() or self._engine.is_leaving():
                    break
                self._taken.update(batch)
                self._in_doubt.update(batch)
                token = await self._lost_vms.take_over(batch)
                self._in_doubt.difference_update(batch)
                if token is not None:
                    for id, one in batch.items():
                        self._owned[id], self._published[id] = token, one.spec.value
                    return dict.fromkeys(batch, token)
            batch = await self._lost_vms.without_conflicts(batch)
        return {}

    async def catch_up(self) -> bool:
        """Register the VMs that this node owns, because placement counts only registered ones.

        Returns False if the lease has lapsed meanwhile. Raises StateError.
        """
        if self._in_doubt:
            async with self._lock:
                await self._resolve_doubts()
        for id in sorted(self._owned.keys() - self._hosted.vm_ids()):
            if not self._hosted.is_busy(id):
                await self.readopt(id)
            if not self._engine.has_lease():
                return False
        return True

    async def _resolve_doubts(self) -> None:
        for id in sorted(self._in_doubt):
            if (token := await self._lost_vms.read_own_token(id)) is not None:
                self._owned[id] = token
            else:
                self._spent.pop(id, None)
            self._in_doubt.discard(id)

    async def readopt(self, id: VmId) -> None:
        """Register a VM that this node owns but has no record of, e.g. after a crash."""
        if id in self._chosen or (token := self._owned.get(id)) is None:
            return
        described = await self._lost_vms.read_spec(id)
        async with self._lock:
            if described is not None and self._owned.get(id) == token:
                await self._adopt(id, described, UNOWNED)

    def _may_adopt(self, id: VmId) -> bool:
        """Without a lease, the VM is left to :meth:`readopt`: another node may have it by now."""
        return self._engine.has_lease() and id in self._owned and id not in self._hosted.vm_ids()

    def _require_lease(self) -> None:
        if not self._engine.has_lease():
            raise VmUnavailableError(
                "cannot finish taking a VM over",
                why="this node's lease has ended, so another node may be running the VM",
                remedy="check the voters with `novacron cluster status`",
            )

    async def _adopt(self, id: VmId, described: bytes, lost: str) -> None:
        """Register and start an owned VM. The caller holds the lock."""
        if lost == UNOWNED and self._may_adopt(id):
            # The VM came via another node, but the lost node may still hold its disk locks.
            lost = await self._lost_vms.read_former_node(id)
        if not self._may_adopt(id):
            return
        if self._is_spent(id):
            await self._hand_back([one for one in self._unregistered() if self._is_spent(one)])
            return
        if self._engine.is_leaving() and id in (waiting := self._waiting()):
            await self._hand_back(waiting)
            return
        began, self._adopting = trio.current_time(), id
        try:
            with contained("take a VM over", id):
                try:
                    await self._hosted.adopt(id, described, lost, self._require_lease)
                except NovaCronError as exc:
                    await self.give_up(id, exc)
                else:
                    self._engine.start_soon(id)
                    if trio.current_time() - began < SLOW_ADOPTION_SECONDS:
                        return
            # Without a lease the commit would hang, and its lock would hold up the renewal.
            if self._engine.has_lease():
                await self._hand_back(self._lost_vms.leave_to_others(self._waiting()))
        finally:
            self._adopting = None

    async def give_up(self, id: VmId, why: NovaCronError) -> None:
        """Release a VM that cannot run here, for the next node. The caller holds the lock."""
        self._lost_vms.note_failure(id, str(why))
        token = self._owned.pop(id, None)
        if token is None:
            return
        try:
            if id in self._hosted.vm_ids():
                await self._hosted.drop(id)
            with self.spending(id, token):
                await self._engine.apply_change(partial(self._lost_vms.disown, id, token))
        except NovaCronError as exc:
            log.warning("cannot release a VM that failed to start here to other nodes: %s", exc)

    @contextlib.contextmanager
    def spending(self, id: VmId, token: Revision) -> Iterator[None]:
        """Give the VM up in the block. If that raises, its commit may apply later: *token* is spent."""
        self._spent[id] = token
        yield
        self._spent.pop(id, None)

    def _is_spent(self, id: VmId) -> bool:
        return self._spent.get(id) == self._owned[id]

    def _waiting(self) -> list[VmId]:
        return [id for id in self._unregistered() if id in self._taken]

    def _unregistered(self) -> list[VmId]:
        """Return the owned VMs of which this host has nothing: a guest can outlive its record."""
        hosted = self._hosted
        return [
            id
            for id in sorted(self._owned.keys() - hosted.vm_ids() - {*hosted.marked_ids()})
            if id != self._adopting and not hosted.is_running(id) and not hosted.is_busy(id)
        ]

    async def _hand_back(self, ids: list[VmId]) -> None:
        # Whatever becomes of the commits, only a new read makes these VMs this node's again.
        tokens = [(id, self._owned.pop(id)) for id in ids]
        self._in_doubt.update(ids)
        self._spent.update(tokens)
        for id in ids:
            self._published.pop(id, None)
        with contained("leave VMs to other nodes"):
            for start in range(0, len(tokens), MAX_CHANGES):
                batch = dict(tokens[start : start + MAX_CHANGES])
                if await self._lost_vms.hand_back(batch):
                    for id in batch:
                        self._in_doubt.discard(id)
                        self._spent.pop(id, None)

    async def hand_back_unregistered(self, *, is_stopping: bool) -> None:
        """Keep no unregistered VM under the long lease. The engine must be leaving already."""
        if not self._engine.has_lease() or not (self._chosen or self._in_doubt or self._waiting()):
            return
        with trio.move_on_after(HAND_BACK_TIMEOUT_SECONDS), contained("leave VMs to other nodes"):
            if is_stopping:
                # A hung registration may hold the lock. None of these VMs can begin one any more.
                await self._hand_back(self._waiting())
            async with self._lock:
                await self._resolve_doubts()
                await self._hand_back(self._waiting())
