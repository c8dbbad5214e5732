"""The host's way to the component ``fence``, which keeps a VM from running on two nodes."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio

from novacron.pacing import clock
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.qemu.guards import Guard
from novacron.vm.storage.drivers import pool_driver
from novacron.vm.storage.pool import Pool, PoolUnavailableError
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import owned_pools

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.host.hooks import FenceVerdict, Hooks
    from novacron.orchestration.host.inventory import Inventory
    from novacron.tasks.queue import Task
    from novacron.vm.qemu.launch_attempts import Deadline
    from novacron.vm.spec import Vm

LEASE_POLL_SECONDS: Final = 0.25
SETTLE_SECONDS: Final = 10.0
CLAIM_SECONDS: Final = 1.0
"""How long a VM without a lease may take to get one; less than other nodes wait after its end."""
LAUNCH_SECONDS: Final = 5.0
"""How much of a lease QEMU needs at its launch: only that of a running VM is renewed."""


class ShutOutInterruptedError(VmConflictError):
    """A VM was stopped or deleted, or has left, before its former host's writes were shut out."""


def check_same_stay(now: Vm | None, before: Vm) -> None:
    """Raise VmConflictError if the VM has left this node since *before*, even if it is back."""
    if now is None or now.generation != before.generation:
        raise VmConflictError(
            f"{before.name} is no longer on this node",
            why="it has failed over to another node",
            remedy="find the VM with `novacron vm list`",
        )


def shares_volumes(vm: Vm) -> bool:
    """Return whether a node that takes *vm* over uses the same volumes."""
    return vm.on_node_loss == "restart" and not vm.replicate_seconds


def shared_directories(pools: Pools, vm: Vm) -> list[Pool]:
    """Return the shared pools with files of *vm* that cannot lock a host out by themselves."""
    names = owned_pools(vm)
    return [one for one in pools.all() if one.is_shared_directory and one.name in names]


def guard_of(pools: Pools, vm: Vm) -> Guard | None:
    """Return what the launcher must know to end the QEMU of *vm* safely, if it needs a guard."""
    directories = shared_directories(pools, vm) if shares_volumes(vm) else []
    roots = [pool_driver(pools, pool).host_fence().root for pool in directories]
    return Guard(tuple(roots), vm.current_generation()) if roots else None


class Fence:
    """Lets no VM start or change before READY, or if the fence has failed to start."""

    def __init__(self, hooks: Hooks) -> None:
        self._hooks = hooks
        self._hook = hooks.leases

    def deadline(self, id: VmId, name: str) -> float | None:
        """Return until when the VM may run here (CLOCK_BOOTTIME seconds), or None if unlimited.

        Raises VmUnavailableError: another node may run it.
        """
        if (leases := self._hook.loaded) is not None:
            return leases.deadline(id, name)
        if self._hook.is_down:
            raise self._hook.unavailable_error()
        return None  # No VM has a lease, or the fence would have loaded before READY.

    async def confirm_lease(self, id: VmId, name: str) -> None:
        """Like :meth:`deadline`, but wait for a claim that is under way."""
        try:
            self.deadline(id, name)
        except VmUnavailableError:
            with trio.move_on_after(SETTLE_SECONDS):
                await self.wait_settled(id)
            self.deadline(id, name)

    def has_lease(self, vm: Vm) -> bool:
        """Return whether :meth:`deadline` accepts *vm*."""
        try:
            self.deadline(vm.id, vm.name)
        except VmUnavailableError:
            return False
        return True

    def is_settling(self, id: VmId) -> bool:
        """Return whether :meth:`deadline` refuses the VM although this node has its lease."""
        try:
            self.deadline(id, id)
        except VmUnavailableError:
            return (leases := self._hook.loaded) is not None and not leases.doubt(id)
        return False

    async def deadline_for_start(self, id: VmId, name: str) -> float | None:
        """Like :meth:`deadline`, but wait for a claim that is under way, which must succeed."""
        try:
            return self.deadline(id, name)
        except VmUnavailableError:
            if not self.is_settling(id):
                raise
            await self.confirm_lease(id, name)
            # A VM that was given up to another node meanwhile has no deadline either.
            if (deadline := self.deadline(id, name)) is None:
                raise
            return deadline

    async def deadline_at_launch(self, vm: Vm, saved: Vm | None, inventory: Inventory) -> Deadline:
        """Check the lease as :meth:`deadline_for_start` does, and return what gives QEMU its deadline.

        Preparing pools and NICs can outlast a lease, and the watchdog would freeze the launch.
        *saved* is the VM's record when its owner was confirmed, if it had one.
        """
        deadline = await self.deadline_for_start(vm.id, vm.name)

        async def current() -> float | None:
            nonlocal deadline
            # A VM without a deadline may have been claimed for fail-over meanwhile.
            if deadline is None or deadline - clock.boot() < LAUNCH_SECONDS:
                deadline = await self.deadline_for_start(vm.id, vm.name)
            check_still_here()
            return deadline

        def check_still_here() -> None:
            # A VM that has left has no deadline, and one that is back must be prepared again.
            if saved is not None:
                check_same_stay(inventory.vms.get(vm.id), saved)

        if saved is not None and saved.leftovers:
            # An interrupted task may have changed the volumes that the guest is about to write to.
            await self.publish(saved)
        check_still_here()  # Before the preparations, which fence other nodes.
        return current

    async def publish(self, vm: Vm) -> None:
        """Wait until a takeover that uses the volumes of *vm* would find its current record.

        Raises VmUnavailableError unless this node has the VM's lease, or the VM needs none.
        """
        if not shares_volumes(vm):
            return
        if (leases := self._hook.loaded) is not None:
            await leases.publish(vm)
        else:
            self.deadline(vm.id, vm.name)

    async def withdraw(self, vm: Vm, task: Task) -> None:
        """Let no node take *vm* over until *task* has ended. Raises NovaCronError."""
        if (leases := self._hook.loaded) is not None:
            await leases.withdraw(vm.id, vm.name, task.id)
        else:
            self.deadline(vm.id, vm.name)

    async def check_volumes_were_ours(self, vm: Vm) -> None:
        """Like :meth:`confirm_lease`, but only if a takeover of *vm* uses the same volumes."""
        if shares_volumes(vm):
            await self.confirm_lease(vm.id, vm.name)

    async def check_volumes_ours(self, vm: Vm) -> float | None:
        """Like :meth:`deadline_for_start`, but only if a takeover of *vm* uses the same volumes."""
        return await self.deadline_for_start(vm.id, vm.name) if shares_volumes(vm) else None

    async def while_volumes_ours(self, vm: Vm, work: Callable[[], Awaitable[None]]) -> None:
        """Run *work*, but cancel it and raise VmUnavailableError when the VM's lease ends."""
        if not shares_volumes(vm):
            await work()
            return
        failure: Exception | None = None

        async def watch(until: float) -> None:
            nonlocal failure
            while failure is None:
                await trio.sleep(LEASE_POLL_SECONDS)
                try:
                    until = self.deadline(vm.id, vm.name) or clock.boot() + CLAIM_SECONDS
                except VmUnavailableError as exc:
                    if clock.boot() >= until and not self.is_settling(vm.id):
                        failure = exc
            nursery.cancel_scope.cancel()

        until = await self.check_volumes_ours(vm) or clock.boot() + CLAIM_SECONDS
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, until)
            try:
                await work()
                failure = None
            except Exception as exc:
                failure = exc  # Raised below: the nursery would wrap it in a group.
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def confirm_owner(self, id: VmId, *, starting: bool = False) -> None:
        """Confirm that this node owns the VM, refreshing its record; call before any change.

        Raises VmError: another node owns the VM, or with *starting* that cannot be ruled out.
        """
        await (await self._hooks.ownership.use()).confirm(id, starting=starting)

    async def shut_out_late_writes(self, id: VmId) -> None:
        """Wait for the VM's fence as a start would, unless a stop or a lost pool ends that."""
        with contextlib.suppress(ShutOutInterruptedError, PoolUnavailableError):
            await self.confirm_owner(id, starting=True)

    async def before_task(self, task: Task) -> None:
        """Pause a VM's replication and fail-over, so no node starts it half-changed by *task*."""
        await (await self._hooks.before_task.use())(task)

    async def wait_settled(self, id: VmId) -> None:
        """Wait until it is known whether this node owns the VM."""
        await (await self._hook.use()).wait_settled(id)

    async def wait_for_start_order(self, id: VmId) -> None:
        """Wait for a limited time until the VMs that it starts after are ready, on whichever node."""
        await (await self._hooks.start_order.use())(id)

    async def share(self, vm: Vm) -> None:
        """Wait until the saved *vm* is in the cluster state. Raises VmUnavailableError."""
        await (await self._hook.use()).share(vm)

    def exposed(self, vm: Vm) -> str:
        """Return why *vm* could not fail over right now despite its policy, or an empty string."""
        if (leases := self._hook.loaded) is not None:
            return leases.exposed(vm)
        return self._hook.unavailable_error().what if vm.on_node_loss == "restart" else ""

    def fencing_of(self, vm: Vm) -> FenceVerdict | None:
        """Return what would shut this host's writes out, if *vm* fails over on the same volumes."""
        leases = self._hook.loaded
        return None if leases is None else leases.fencing_of(vm)

    def risks_of(self, vm: Vm) -> list[str]:
        """Return the warning for an operator who gives *vm* fail-over in a pool without a fence."""
        return [fencing.risk] if (fencing := self.fencing_of(vm)) and fencing.risk else []

    def is_open_to_takeover(self, id: VmId) -> bool:
        """Return whether the voters, and not only this node, decide who may run the VM."""
        return (leases := self._hook.loaded) is not None and leases.is_marked(id)

    def doubt(self, vm: Vm) -> str:
        """Return why *vm*, which does not run here, may run on another node, or an empty string."""
        ownership = self._hooks.ownership.loaded
        if ownership is not None and ownership.is_superseded(vm):
            return "another node has taken the VM over, and this node is about to drop its record"
        # With autostart never, a reboot has erased whether it was running when the host failed.
        may_have_run = vm.wanted == "running" or vm.autostart == "never"
        if may_have_run and (leases := self._hook.loaded) is not None:
            return leases.doubt(vm.id)
        return ""

    def replica(self, vm: Vm) -> responses.ReplicaView | None:
        """Return the location and age of the VM's replica, or None if it is not replicated."""
        leases = self._hook.loaded
        return None if leases is None else leases.replica(vm)
