"""Lets a task change the overlays of a VM that another node may take over at any moment.

docs/internals/failover-in-tasks.md explains why these steps keep the VM's data safe.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import TypeVar

from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import yields_to_failover
from novacron.orchestration.host.fence import Fence, check_same_stay, shares_volumes
from novacron.tasks.queue import TaskContext
from novacron.units import VmId
from novacron.vm.pool_access import fencing_drivers
from novacron.vm.spec import Vm
from novacron.vm.storage.volumes import COMMIT_MARK_SUFFIX, Volume, directory_of

Result = TypeVar("Result")
Arguments = TypeVar("Arguments")


def with_leftovers(vm: Vm, files: Iterable[tuple[str, str]]) -> Vm:
    """Return *vm* with the *files* (pool, name) listed for the node that may take it over."""
    return _listing(vm, files) if shares_volumes(vm) else vm


def _listing(vm: Vm, files: Iterable[tuple[str, str]]) -> Vm:
    added = ((pool, name) for pool, name in files)
    return vm.model_copy(update={"leftovers": tuple(sorted({*vm.leftovers, *added}))})


def without_leftovers(vm: Vm, files: Collection[tuple[str, str]]) -> Vm:
    return vm.model_copy(update={"leftovers": tuple(x for x in vm.leftovers if x not in files)})


def own_leftovers(vm: Vm) -> set[Volume]:
    """Return the leftovers in the VM's own directory: the list may come from another VM's record."""
    listed = (Volume(*one) for one in vm.leftovers)
    return {one for one in listed if one.name.rpartition("/")[0] == directory_of(vm.id)}


class SharedVolumes:
    """The caller holds the VM in a task. Only a VM with fail-over needs a quorum for it."""

    def __init__(self, host: Host, fence: Fence) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._fence = fence

    async def as_owner(self, id: VmId, work: Callable[[], Awaitable[Result]]) -> Result:
        """Run *work*, but cancel it and raise VmUnavailableError when the VM's lease ends."""
        vm = self._inventory.vms.get(id)
        if vm is None or not shares_volumes(vm):
            return await work()
        results: list[Result] = []

        async def fenced_work() -> None:
            async with contextlib.AsyncExitStack() as stack:
                for driver in fencing_drivers(self._pools, vm):
                    await stack.enter_async_context(driver.writers(id).as_owner(vm))
                results.append(await work())

        await self._fence.while_volumes_ours(vm, fenced_work)
        return results[0]

    def leased(
        self, handler: Callable[[TaskContext, Arguments], Awaitable[None]]
    ) -> Callable[[TaskContext, Arguments], Awaitable[None]]:
        """Return a task's *handler* that runs :meth:`as_owner` of the VM that the task holds."""

        async def run(task: TaskContext, arguments: Arguments) -> None:
            await self.as_owner(VmId(task.task.holds[0]), partial(handler, task, arguments))

        return run

    async def publish(self, vm: Vm) -> None:
        """Return once any takeover would use the VM's current record. Raises VmError.

        The VM has then been this node's without a break since *vm* was read.
        """
        check_same_stay(self._inventory.vms.get(vm.id), vm)
        await self._fence.publish(vm)
        # A VM that has left needs no lease.
        check_same_stay(self._inventory.vms.get(vm.id), vm)

    async def withdraw(self, id: VmId) -> None:
        """Suspend fail-over until the task ends, before a change that QEMU does not make."""
        vm, task = self._inventory.vms.get(id), self._tasks.holder(id)
        if vm and task and shares_volumes(vm) and yields_to_failover(task.kind):
            await self._fence.withdraw(vm, task)
            check_same_stay(self._inventory.vms.get(id), vm)

    async def confirm_read(self, vm: Vm) -> None:
        """Raise VmError if another node may have changed the volumes of *vm* while they were read."""
        # Its fail-over may have been switched on or off since.
        for record in (vm, self._inventory.vms.get(vm.id, vm)):
            await self._fence.check_volumes_were_ours(record)
        await self._fence.confirm_owner(vm.id)
        check_same_stay(self._inventory.vms.get(vm.id), vm)

    async def list_leftovers(self, vm: Vm, files: Collection[tuple[str, str]]) -> None:
        """Have the next owner delete these *files* (pool, name), unless the VM uses them by then."""
        if files and shares_volumes(vm):
            await self._inventory.modify(vm.id, lambda now: with_leftovers(now, files))

    def with_committed(self, vm: Vm, overlay: Volume) -> Vm:
        """Return *vm* with *overlay* listed as committed, so that no recovery continues on it.

        Also without fail-over: an LVM pool has the overlay's mark only on this host.
        """
        files = [overlay, Volume(overlay.pool, overlay.name + COMMIT_MARK_SUFFIX)]
        if self._pools.get(overlay.pool).shared and not vm.replicate_seconds:
            return _listing(vm, files)
        return with_leftovers(vm, files)

    async def forget_leftovers(self, id: VmId, files: Collection[tuple[str, str]]) -> None:
        if (vm := self._inventory.vms.get(id)) and not {*vm.leftovers}.isdisjoint(files):
            await self._inventory.modify(id, lambda now: without_leftovers(now, files))
