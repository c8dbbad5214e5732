"""Kills VMs that cannot work on this host, and leaves them to the ordinary takeover.

Unlike in a fail-over, this node keeps its lease and its other VMs. No step needs the VM's pools.
docs/internals/outages.md explains why a crash at any step is safe.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, Protocol, TypeVar

import trio

from novacron.cluster.fence.heartbeat import Heartbeat
from novacron.cluster.fence.owners import UNOWNED, ResourceOwners
from novacron.cluster.state.store import Put, Revision
from novacron.orchestration.fence.arrivals import Arrivals
from novacron.orchestration.fence.contract import LocalVms
from novacron.orchestration.fence.keys import SPEC_PREFIX
from novacron.orchestration.frame.containment import contained
from novacron.units import VmId

Result = TypeVar("Result")

DISOWN_ATTEMPTS: Final = 8
"""A heartbeat at the same moment makes one fail."""
DISOWN_RETRY_SECONDS: Final = 0.2


class Engine(Protocol):
    """Documented in :class:`novacron.orchestration.fence.engine.Failover`."""

    def has_lease(self) -> bool: ...

    def is_leaving(self) -> bool: ...

    async def freeze(self, id: VmId) -> None: ...

    async def apply_change(self, change: Callable[[], Awaitable[Result]]) -> Result: ...


class LeavingVm(Protocol):
    @property
    def id(self) -> VmId: ...

    def describe(self, *, late_writes: bool) -> bytes | None:
        """Return the spec for the next node, or None if the VM is to stay after all."""

    async def flush(self) -> bool:
        """Pause the VM if that can help; return whether none of its writes is in flight now."""


class Surrenders:
    """Shares the engine's fencing tokens (*owned*), its *published* specs and its owner *lock*."""

    def __init__(
        self,
        engine: Engine,
        hosted: LocalVms,
        ownership: tuple[ResourceOwners, Heartbeat, Arrivals],
        owned: dict[VmId, Revision],
        published: dict[VmId, bytes],
        lock: trio.Lock,
    ) -> None:
        self._engine = engine
        self._hosted = hosted
        self._owners, self._heart, self._arrivals = ownership
        self._owned = owned
        self._published = published
        self._lock = lock
        self.under_way: set[VmId] = set()

    async def surrender(self, vms: Sequence[LeavingVm]) -> set[VmId]:
        """Return the ids of those *vms* that have left this node. A failure is only logged."""
        announced: dict[VmId, bytes] = {}
        dropped: dict[VmId, tuple[Revision, bytes]] = {}

        async def announce(vm: LeavingVm) -> None:
            if (spec := await self._announce(vm)) is not None:
                announced[vm.id] = spec

        async def kill(vm: LeavingVm) -> None:
            if vm.id in announced and self._spec_if_free(vm) == announced[vm.id]:
                dropped[vm.id] = await self._kill(vm, announced[vm.id])

        async def disown(vm: LeavingVm) -> None:
            if vm.id in dropped:
                token, spec = dropped[vm.id]
                with self._arrivals.spending(vm.id, token):
                    await self._engine.apply_change(partial(self._disown, vm.id, token, spec))

        async with self._lock:
            self.under_way = {vm.id for vm in vms}
            try:
                # After a failed commit, the next renewal of all other VMs needs the lock. So no
                # commit overlaps a kill, which can take seconds.
                for step in (announce, kill, disown):
                    async with trio.open_nursery() as nursery:
                        for vm in vms:
                            nursery.start_soon(_contain, step, vm)
            finally:
                self.under_way = set()
        return set(dropped)

    def _spec_if_free(self, vm: LeavingVm) -> bytes | None:
        is_ours = self._engine.has_lease() and vm.id in self._owned
        if not is_ours or self._engine.is_leaving() or self._hosted.is_busy(vm.id):
            return None
        return vm.describe(late_writes=True)

    async def _announce(self, vm: LeavingVm) -> bytes | None:
        """Warn of late writes before the kill, for whoever takes the VM if this node then dies."""
        if (spec := self._spec_if_free(vm)) is None:
            return None
        # If the VM stays, the engine publishes its usual spec again.
        self._published.pop(vm.id, None)
        put = Put(SPEC_PREFIX + vm.id, spec)
        publish = partial(self._owners.commit_as_owner, vm.id, self._owned[vm.id], put)
        return spec if await self._engine.apply_change(publish) else None

    async def _kill(self, vm: LeavingVm, spec: bytes) -> tuple[Revision, bytes]:
        """Kill and unregister a VM; return its token, and the spec for the next node."""
        flushed_spec = vm.describe(late_writes=False)
        # From here on nothing starts the VM, or renews its deadline.
        token = self._owned.pop(vm.id)
        try:
            if not (is_flushed := await vm.flush()):
                # Unlike a signal, this is confirmed. The guest must not outlive a kill that failed.
                await self._engine.freeze(vm.id)
            await self._hosted.drop(vm.id)
        except BaseException:
            self._owned[vm.id] = token
            raise
        if is_flushed and flushed_spec is not None and not self._hosted.is_running(vm.id):
            return token, flushed_spec
        return token, spec

    async def _disown(self, id: VmId, token: Revision, spec: bytes) -> bool:
        for _ in range(DISOWN_ATTEMPTS):
            # A commit that arrives after a restart of this node must not free a VM that runs again.
            this_run = [self._heart.unchanged()]
            put = Put(SPEC_PREFIX + id, spec)
            if await self._owners.transfer(id, token, UNOWNED, put, only_if=this_run):
                return True
            await trio.sleep(DISOWN_RETRY_SECONDS)
        return False


async def _contain(step: Callable[[LeavingVm], Awaitable[None]], vm: LeavingVm) -> None:
    with contained("leave a VM to another node", vm.id):
        await step(vm)
