"""Keeps the owner records and specs of this node's VMs in the cluster state up to date.

It chooses each VM's next step. The steps that change a watchdog's deadline are the engine's.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final, Protocol, TypeVar

import trio

from novacron.cluster.fence.core import HEARTBEAT_SECONDS, LEASE_SECONDS
from novacron.cluster.fence.known_owners import KnownOwners
from novacron.cluster.fence.owners import ResourceOwners
from novacron.cluster.state.errors import StateError
from novacron.cluster.state.store import Put, Revision
from novacron.errors import NovaCronError
from novacron.orchestration.fence.arrivals import Arrivals
from novacron.orchestration.fence.contract import LocalVms
from novacron.orchestration.fence.core import VmView, next_step
from novacron.orchestration.fence.keys import SPEC_PREFIX
from novacron.orchestration.fence.surrenders import Surrenders
from novacron.orchestration.frame.controller import loop_pass
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

log = logging.getLogger("novacron.failover")

Result = TypeVar("Result")

RECONCILE_SECONDS: Final = HEARTBEAT_SECONDS
"""Interval between passes over all VMs: changes of voters or owners raise no event."""
BURST_SECONDS: Final = 0.1
"""How long a pass waits after a change, because changes come in bursts."""


class Engine(Protocol):
    """Documented in :class:`novacron.orchestration.fence.engine.Failover`."""

    why_unavailable: Callable[[], str]

    def has_lease(self) -> bool: ...

    async def claim_vm(self, id: VmId, described: bytes) -> None: ...

    async def release_vm(self, id: VmId, name: str) -> None: ...

    async def apply_change(self, change: Callable[[], Awaitable[Result]]) -> Result: ...


class Publisher:
    """Shares the engine's fencing tokens (*owned*), its *published* specs and its owner *lock*."""

    def __init__(
        self,
        engine: Engine,
        node: str,
        hosted: LocalVms,
        ownership: tuple[ResourceOwners, KnownOwners, Arrivals, Surrenders],
        owned: dict[VmId, Revision],
        published: dict[VmId, bytes],
        lock: trio.Lock,
    ) -> None:
        self._engine = engine
        self._node = node
        self._hosted = hosted
        self._owners, self._known, self._arrivals, self._surrenders = ownership
        self._owned = owned
        self._published = published
        self._lock = lock
        self._wakeup = trio.Event()
        self._changed: set[VmId] = set()
        self._reconciled = trio.lowlevel.ParkingLot()
        self.on_published: Callable[[VmId, bytes], None] = lambda id, spec: None
        """Called once a quorum has stored the spec of a VM that this node has."""

    def notify_changed(self, ids: Collection[VmId] | None = None) -> None:
        """Schedule the changed local VMs for reconciliation; None means all of them."""
        self._changed.update(self._hosted.vm_ids() if ids is None else ids)
        self._wakeup.set()

    async def run(self) -> None:
        """Reconcile each VM that has changed, and all of them at intervals, while there is a lease."""
        all_at = trio.current_time()
        while True:
            self._wakeup = trio.Event()
            ids, self._changed = self._changed, set()
            if self._engine.has_lease():
                if trio.current_time() >= all_at:
                    all_at = trio.current_time() + RECONCILE_SECONDS
                    ids.update(self._hosted.vm_ids(), self._owned)
                with loop_pass():
                    await self.reconcile(ids)
                self._reconciled.unpark_all()
            else:
                all_at = trio.current_time()
            left = all_at - trio.current_time()
            with trio.move_on_after(left if left > 0 else HEARTBEAT_SECONDS):
                await self._wakeup.wait()
                await trio.sleep(BURST_SECONDS)

    async def reconcile(self, ids: Collection[VmId]) -> None:
        """Publish changes to local VMs, and drop the VMs that other nodes own."""
        for id in ids:
            try:
                await self._reconcile_vm(id)
            except StateError as exc:
                log.debug("cannot publish VM specs for fail-over: %s", exc)
                return
            except NovaCronError as exc:
                log.warning("cannot publish VM spec for fail-over: %s", exc, extra={"vm": id})
            except Exception:
                log.exception("cannot publish VM spec for fail-over", extra={"vm": id})

    async def _reconcile_vm(self, id: VmId) -> None:
        described, owner = self._hosted.encode_spec(id), self._known.others.get(id)
        if described is None and owner is None and id not in self._owned:
            return
        if self._engine.why_unavailable():
            described = None
        seen = VmView(
            self._node if id in self._owned else None if owner is None else owner.node,
            here=id in self._hosted.vm_ids(),
            busy=self._hosted.is_busy(id) or id in self._surrenders.under_way,
            protected=described is not None,
            described=self._published.get(id) == described,
        )
        match next_step(self._node, seen, ()):
            case "claim" if described is not None:
                await self._engine.claim_vm(id, described)
            case "describe" if described is not None:
                await self._publish_vm_spec(id)
            case "release":
                await self._engine.release_vm(id, id)
            case "adopt":
                await self._arrivals.readopt(id)
            case "yield":
                await self._yield_to_owner(id)

    async def _publish_vm_spec(self, id: VmId) -> None:
        async with self._lock:
            # Under the lock, so that no spec replaces a later one.
            token, described = self._owned.get(id), self._hosted.encode_spec(id)
            if described is None or described == self._published.get(id):
                return
            # If the write gets no response, either version may be stored.
            self._published.pop(id, None)
            description = Put(SPEC_PREFIX + id, described)
            if token is not None and await self._engine.apply_change(
                partial(self._owners.commit_as_owner, id, token, description)
            ):
                self._published[id] = described
                self.on_published(id, described)

    async def publish_now(self, id: VmId, name: str) -> bool:
        """Return whether no node can take the VM over with an earlier spec. Raises NovaCronError."""
        if (described := self._hosted.encode_spec(id)) is None:
            await self._engine.release_vm(id, name)
            return True
        if described != self._published.get(id):
            await self._publish_vm_spec(id)
        return not self.is_spec_unpublished(id)

    async def _yield_to_owner(self, id: VmId) -> None:
        """Drop a VM that another node owns, e.g. after a restore of the local records."""
        async with self._lock:
            owner = await self._known.read(id)
            if owner is not None and owner.node != self._node and not self._hosted.is_busy(id):
                await self._hosted.drop(id)

    def is_spec_unpublished(self, id: VmId) -> bool:
        published = self._published.get(id, b"")
        return id in self._hosted.marked_ids() and published != self._hosted.encode_spec(id)

    async def wait_published(self, id: VmId, name: str) -> None:
        """Wait until a quorum has stored the VM's current spec, or raise VmUnavailableError."""
        self.notify_changed([id])
        with trio.move_on_after(LEASE_SECONDS):
            while self.is_spec_unpublished(id):
                await self._reconciled.park()
            return
        raise VmUnavailableError(
            f"the change to {name} is saved only on this node and would be lost in a fail-over",
            why="this node cannot reach a quorum",
            remedy=f"wait until `novacron cluster status` shows a leader, then check `novacron vm show {name}`",
        )
