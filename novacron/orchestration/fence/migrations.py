"""Keeps a VM open to takeover while it migrates. :mod:`.handovers` has the commits."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from typing import Final

import trio

from novacron.cluster.state.store import Revision
from novacron.database.host_records import Change
from novacron.errors import NovaCronError
from novacron.orchestration.fence.cluster_fence import ClusterFence, failover_mark_record
from novacron.orchestration.fence.engine import Failover
from novacron.orchestration.fence.handovers import Outcome
from novacron.orchestration.fence.hosted import HostedVms
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage.volumes import owned_pools

POLL_SECONDS: Final = 0.5


class MigrationFence:
    """*release* takes a VM's id and name, and withdraws the VM from fail-over."""

    def __init__(
        self,
        fence: ClusterFence,
        hosted: HostedVms,
        release: Callable[[VmId, str], Awaitable[None]],
    ) -> None:
        self._fence = fence
        self._hosted = hosted
        self._release = release

    # The source.

    def can_keep_failover(self, vm: Vm) -> bool:
        """Return whether *vm* has fail-over, and a QEMU that the watchdog stops."""
        has_failover = vm.on_node_loss == "restart" and self._fence.engine is not None
        return has_failover and self._hosted.is_running(vm.id)

    @contextlib.contextmanager
    def keeping_failover(self, id: VmId) -> Iterator[None]:
        """Have a migrating VM claimed and its spec published, until its hand-over or withdrawal."""
        self._hosted.migrating.add(id)
        if self._fence.engine is not None:
            self._fence.engine.publisher.notify_changed([id])
        try:
            yield
        finally:
            self._hosted.migrating.discard(id)

    async def withdraw(self, vm: Vm) -> None:
        """Keep every other node from taking a migrating VM over. Raises NovaCronError."""
        self._hosted.migrating.discard(vm.id)
        if vm.on_node_loss == "restart" and self._fence.engine is not None:
            await self._fence.engine.handovers.wait_for_claim()
        if vm.id in self._fence.marked:
            await self._release(vm.id, vm.name)

    async def token(self, vm: Vm) -> Revision | None:
        """Return the token for the destination; no claim or release follows. NovaCronError."""
        self._hosted.migrating.discard(vm.id)
        return await self._engine().handovers.token(vm.id, vm.name)

    def is_contested(self, id: VmId) -> bool:
        """Return whether the VM's owner key, and not only its destination, decides a hand-over."""
        return id in self._fence.marked

    async def take_back(self, id: VmId) -> Outcome | None:
        """Keep the destination from winning a VM; None if no quorum has decided that yet."""
        with contextlib.suppress(NovaCronError):
            return await self._engine().handovers.take_back(id)
        return None

    async def forget(self, id: VmId) -> None:
        """End the fail-over, on this node, of a VM that the destination has taken."""
        if id in self._fence.marked and self._fence.engine is not None:
            await self._fence.engine.handovers.forget(id)
        elif id in self._fence.marked:
            await self._fence.unmark_for_failover(id)

    async def drop(self, id: VmId) -> None:
        """Kill and unregister a VM that another node has won, and keep every file of it."""
        await self._hosted.drop(id)
        await self._engine().handovers.forget(id)

    # The destination.

    def can_compete(self) -> bool:
        """Return whether this node can make the commit of a hand-over, and sees lost nodes."""
        engine = self._fence.engine
        return engine is not None and engine.has_lease() and not engine.why_unavailable()

    def check_not_taken_over(self, vm: Vm) -> None:
        """Raise VmConflictError if this node is taking *vm* over. None begins during a task."""
        if self._fence.engine is not None and self._fence.engine.may_own(vm.id):
            raise VmConflictError(
                f"{vm.name} cannot migrate to this node",
                why="the VM is failing over to it",
                remedy="find the VM with `novacron vm list`",
            )

    async def wait_lost(self, node: str) -> None:
        """Return once the VMs of *node* may be taken over."""
        while node not in self._engine().detector.failed_nodes():  # noqa: ASYNC110 - no event
            await trio.sleep(POLL_SECONDS)

    @contextlib.asynccontextmanager
    async def awaiting(self, vm: Vm) -> AsyncIterator[None]:
        """Give a QEMU that waits for *vm* on shared volumes a deadline, which heartbeats renew.

        Its locks hold up a takeover. If this node dies too, the launcher ends only a frozen QEMU.
        """
        engine = self._engine()
        try:
            if _stays_in_place(vm) and engine.has_lease():
                engine.handovers.awaited.add(vm.id)
                await self._hosted.set_watchdog([vm.id], engine.lease_expiry())
            yield
        finally:
            engine.handovers.awaited.discard(vm.id)

    async def win(
        self, vm: Vm, token: Revision | None, save: Callable[[tuple[Change, ...]], Awaitable[None]]
    ) -> None:
        """Compete for a VM that its source has released, and *save* its record with some changes.

        Raises NovaCronError, and saves nothing, unless this node has won.
        """
        assert vm.move is not None
        if token is None:  # The VM has no owner key, so no node can take it over.
            await self._engine().handovers.end_deadline(vm.id)
            await save(())
            return
        # No other node has the copied disks, nor a replica of them yet.
        spec = self._hosted.describe(vm) if _stays_in_place(vm) else None
        register = partial(self._register, vm.id, save)
        if not await self._engine().handovers.win(vm.id, vm.move.node, token, spec, register):
            raise VmConflictError(
                f"the migration of {vm.name} was overtaken",
                why=f"the VM has failed over, or {vm.move.node_name} has taken it back",
                remedy="find the VM with `novacron vm list`",
            )

    async def _register(
        self, id: VmId, save: Callable[[tuple[Change, ...]], Awaitable[None]], is_owner: bool
    ) -> None:
        await save((failover_mark_record(id),) if is_owner else ())
        if is_owner:
            self._fence.marked.add(id)

    def _engine(self) -> Failover:
        if self._fence.engine is None:
            raise VmUnavailableError(
                "this node has not reached a quorum since it started",
                remedy="check the voters with `novacron cluster status`",
            )
        return self._fence.engine


def _stays_in_place(vm: Vm) -> bool:
    """Return whether an arriving VM has the same volumes on both nodes."""
    return vm.move is not None and owned_pools(vm) <= {*vm.move.shared}
