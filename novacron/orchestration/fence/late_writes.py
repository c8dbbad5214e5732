"""Keeps a VM that this node has taken over from its files while a former host may write to them.

docs/internals/shared-directory-fencing.md explains why each of the waits ends those writes.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable
from typing import Final
from weakref import WeakValueDictionary

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.fence.awaited import still_awaited
from novacron.orchestration.fence.former_hosts import FormerHostWrites
from novacron.orchestration.host import Host
from novacron.orchestration.host.failover_waits import Wait, timed_wait
from novacron.orchestration.host.fence import (
    ShutOutInterruptedError,
    check_same_stay,
)
from novacron.orchestration.host.write_fences import WriteFences, mount_source, reset_wait_seconds
from novacron.pacing import stalls
from novacron.units import VmId
from novacron.vm.devices.registry import state_files, writable_disks
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.spec import Vm, WriteFence
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.host_fence import HostFence
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import owned_pools, volumes_of

log = logging.getLogger("novacron.failover")

PARALLEL_COPIES: Final = 8
POLL_SECONDS: Final = 0.25
LOCK_POLL_SECONDS: Final = 0.5
NOTICE_RETRY_SECONDS: Final = 2.0
REMOVE_SECONDS: Final = 2.0


async def exposed_volumes(pools: Pools, vm: Vm, pool: str) -> tuple[list[str], list[str]]:
    """Return the files in *pool* that the VM writes to, and the others that a former host may.

    Raises VmError.
    """
    active = [disk.file for disk in writable_disks(vm) if disk.pool == pool]
    active += [file.file for file in state_files(vm) if file.pool == pool]
    present = await driver_for(pools, pool).host_fence().volume_names(vm.id)
    if {volume.name for volume in volumes_of(vm)}.issuperset(present):
        return active, []
    # An unfinished snapshot or merge writes below the volumes that the record names.
    return active, sorted(set(present).difference(active))


class LateWrites:
    """*confirm_lease* takes a VM's id and name, and raises VmError if another node may have it."""

    def __init__(
        self,
        host: Host,
        confirm_lease: Callable[[VmId, str], Awaitable[None]],
        former_hosts: FormerHostWrites,
        fences: WriteFences,
    ) -> None:
        self._events = host.events
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._tasks = host.tasks
        self._hypervisor = host.hypervisor
        self._confirm_lease = confirm_lease
        self._former_hosts = former_hosts
        self._fences = fences
        self._awaited_hosts: dict[VmId, str] = {}
        """By VM id: the lost node, if it is the only one whose watchdog the VM waits for."""
        self._confirmed_off: set[VmId] = set()
        """Ids of those of these VMs whose lost host an operator has confirmed to be off."""
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        self._copies = trio.CapacityLimiter(PARALLEL_COPIES)
        self._exposed_since: dict[str, float] = {}
        """By VM id: a time at which its former host's lease had ended. No stored one is trusted."""
        for vm in host.inventory.vms.values():
            self._note_exposure(None, vm)
        host.inventory.observers.append(self._note_exposure)

    def _note_exposure(self, before: Vm | None, vm: Vm | None) -> None:
        if before is not None and (vm is None or before.taken != vm.taken):
            self._awaited_hosts.pop(before.id, None)
            self._confirmed_off.discard(before.id)
        if vm is not None and vm.has_late_writes:
            if before is None or before.taken != vm.taken:
                self._exposed_since[vm.id] = trio.current_time()
        elif before is not None:
            self._exposed_since.pop(before.id, None)

    def note_only_former_host(self, id: VmId, node: str) -> None:
        """Record that no host but that of the lost *node* may still write to a registered VM."""
        vm = self._exposed_vm(id)
        if vm and vm.taken and vm.taken.awaited and vm.taken.awaited.reset_seconds:
            self._awaited_hosts[id] = node

    def awaited_host(self, id: VmId) -> str:
        """Return the id of the node whose being off would end the VM's wait for a watchdog."""
        return self._awaited_hosts.get(id, "")

    def confirm_off(self, id: VmId, node: str) -> None:
        """Take an operator's word that the host of *node* is off. Its locks still count."""
        if self._awaited_hosts.get(id) == node:
            self._confirmed_off.add(id)

    def _exposed_vm(self, id: VmId) -> Vm | None:
        vm = self._inventory.vms.get(id)
        return vm if vm and vm.has_late_writes else None

    def _is_ending(self, before: Vm) -> bool:
        now = self._inventory.vms.get(before.id)
        # The stop of a VM without a QEMU is over between two polls.
        if now is None or (before.wanted, now.wanted) == ("running", "stopped"):
            return True
        return any(task.holding.leaves_vm_off for task in self._tasks.active(before.id))

    async def shut_out_if_wanted(self, id: VmId) -> None:
        """Like :meth:`shut_out`, for a VM that is about to start unless an operator stops it."""
        while (vm := self._exposed_vm(id)) is not None and vm.wanted == "running":
            try:
                await self.shut_out(id)
            except ShutOutInterruptedError:
                await trio.sleep(POLL_SECONDS)

    async def shut_out(self, id: VmId) -> None:
        """Make the VM's volumes safe from its former host, if necessary. Raises VmError."""
        if (vm := self._exposed_vm(id)) is None:
            return
        failure: Exception | None = ShutOutInterruptedError(
            f"a former host may still write to the disks of {vm.name}",
            why="the VM was stopped or deleted, or has failed over, before that host was shut out",
            remedy="start the VM, which tries again",
        )

        async def work() -> None:
            nonlocal failure
            try:
                await self._shut_out_once(id)
                failure = None
            except Exception as exc:
                failure = exc  # Raised below: the nursery would wrap it in a group.
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            if not self._is_ending(vm):
                nursery.start_soon(work)
            # It can take hours, and a stop must not wait for it.
            while not self._is_ending(vm):  # noqa: ASYNC110 - no event for this
                await trio.sleep(POLL_SECONDS)
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _shut_out_once(self, id: VmId) -> None:
        async with self._locks.setdefault(id, trio.Lock()):
            if (vm := self._exposed_vm(id)) is None:
                return
            # Also one that is no longer declared shared: that changes nothing for the former host.
            pools = map(self._pools.get, sorted(owned_pools(vm)))
            directories = [one.name for one in pools if not one.capabilities.fences_writers]
            awaited = still_awaited(vm, directories)
            assert awaited is not None
            try:
                await self._end_writes(vm, awaited, directories)
            finally:
                self._power.report_waiting(id, "")
            has_locks = {*directories} <= {*awaited.locks}
            # The record and its cache must not come to differ.
            with trio.CancelScope(shield=True):
                await self._inventory.modify(id, lambda now: _made_safe(now, vm, has_locks))

    async def _confirm(self, vm: Vm) -> None:
        await self._confirm_lease(vm.id, vm.name)
        check_same_stay(self._inventory.vms.get(vm.id), vm)

    def _report(self, vm: Vm, why: str, wait: Wait) -> None:
        before = self._power.state(vm.id)
        self._power.report_waiting(vm.id, why, wait)
        if before.waiting != why:
            self._events.publish("vm", vm.id, vm.name, state="stopped", why=why)
            log.warning("%s", why, extra={"vm": vm.name})

    async def _end_writes(self, vm: Vm, awaited: WriteFence, directories: list[str]) -> None:
        await self._confirm(vm)
        if await self._hypervisor.find_own(vm.id) is not None:
            # It would keep its locks, or keep writing to the files that are replaced.
            raise VmConflictError(
                f"{vm.name} is already running",
                remedy=f"stop it first: novacron vm stop --force {vm.name}",
            )
        await self._pools.require_present(directories)
        fences = [driver_for(self._pools, name).host_fence() for name in directories]
        failure: Exception | None = None
        try:
            async with trio.open_nursery() as nursery:
                for fence in fences:
                    nursery.start_soon(_notify, fence, vm)
                try:
                    await self._wait(vm, awaited, fences)
                except Exception as exc:
                    failure = exc  # Raised below: the nursery would wrap it in a group.
                nursery.cancel_scope.cancel()
        finally:
            with stalls.move_on_after(REMOVE_SECONDS, shield=True):
                for fence in fences:
                    with contextlib.suppress(NovaCronError):
                        await fence.withdraw(vm.id, vm.current_generation())
        if failure is not None:
            raise failure

    async def _wait(self, vm: Vm, awaited: WriteFence, fences: list[HostFence]) -> None:
        for pool in awaited.locks:
            await self._wait_for_locks(vm, pool)
        if awaited.reset_seconds:
            await self._wait_for_reset(vm, awaited.reset_seconds)
        # A node that had the VM in between may have queued the rename of its copy.
        await self._confirm(vm)
        for fence in fences:
            await fence.remove_unfinished(vm.id)
        if awaited.copies:
            await self._copy_until_ended(vm, awaited)

    async def _wait_for_locks(self, vm: Vm, pool: str) -> None:
        assert vm.taken is not None
        fence = driver_for(self._pools, pool).host_fence()
        why = (
            f"waiting for the locks of its disks in pool {pool}, which {vm.taken.node_name} "
            "holds until its QEMU has ended or its NFS lease expires"
        )
        seconds = self._fences.of_pool(self._pools.get(pool)).seconds
        # The VM may have been dropped since it was confirmed, and its caller is about to see that.
        end = self._exposed_since.get(vm.id, trio.current_time()) + seconds
        timed = timed_wait("locks", end - trio.current_time())

        def report(text: str) -> None:
            # Locks that outlast the server's lease belong to a host that still renews it.
            self._report(vm, text, timed if trio.current_time() < end else Wait("locks"))

        report(why)  # First, because a delegation makes the question itself wait.
        while True:
            try:
                # In each round: a merge of the former host may still create or delete a volume.
                if await fence.is_locked(*await exposed_volumes(self._pools, vm, pool)):
                    report(why)
                elif doubt := await self._why_locks_prove_nothing(pool, fence):
                    report(f"{why}; cannot ask for them: on this host, {doubt}")
                else:
                    return
            except VmError as exc:
                report(f"{why}; cannot ask for them: {exc.why or exc.what}")
            await trio.sleep(LOCK_POLL_SECONDS)

    async def _why_locks_prove_nothing(self, name: str, fence: HostFence) -> str:
        """The pool may have been mounted anew since the takeover, as by a reboot. Raises VmError."""
        pool, mount = self._pools.get(name), await fence.read_mount()
        return self._fences.why_mount_untrusted(pool, mount_source(self._pools, pool, mount))

    async def _wait_for_reset(self, vm: Vm, timeout_seconds: float) -> None:
        assert vm.taken is not None
        seconds = reset_wait_seconds(timeout_seconds)
        end = self._exposed_since[vm.id] + seconds
        if trio.current_time() < end:
            what = f"the watchdog of {vm.taken.node_name} to end its writes"
            wait = timed_wait("watchdog", end - trio.current_time())
            self._report(vm, f"waiting for {what}, which takes {seconds:g} s", wait)
            with trio.move_on_at(end):
                while vm.id not in self._confirmed_off:  # noqa: ASYNC110 - no event for this
                    await trio.sleep(POLL_SECONDS)

    async def _copy_until_ended(self, vm: Vm, awaited: WriteFence) -> None:
        """Replace the volumes by copies, unless their former hosts' writes end first."""
        failure: Exception | None = None

        async def ask() -> None:
            await self._former_hosts.wait_ended(vm.id, awaited.copies, awaited.copied_from)
            log.info("the former host's writes have ended", extra={"vm": vm.name})
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            try:
                for pool in awaited.copies:
                    await self._copy(vm, pool)
            except Exception as exc:
                failure = exc  # Raised below: the nursery would wrap it in a group.
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _copy(self, vm: Vm, pool: str) -> None:
        assert vm.taken is not None
        active, others = await exposed_volumes(self._pools, vm, pool)
        former = vm.taken.node_name
        why = f"copying the VM's disks in pool {pool}, since {former} may still write to them"
        self._report(vm, why, Wait("copy"))
        async with self._copies:
            fence = driver_for(self._pools, pool).host_fence()
            await fence.replace_files(vm.id, [*active, *others], lambda: self._confirm(vm))


async def _notify(fence: HostFence, vm: Vm) -> None:
    """Keep trying, as in a full pool: a host whose node hangs has no other way to learn."""
    for attempt in itertools.count():
        try:
            await fence.notify(vm.id, vm.current_generation())
            return
        except VmError as exc:
            if not attempt:
                text = "cannot notify the VM's former host through the pool: %s"
                log.warning(text, exc, extra={"vm": vm.name})
        await trio.sleep(NOTICE_RETRY_SECONDS)


def _made_safe(now: Vm, before: Vm, has_locks: bool) -> Vm:
    """With *has_locks*, QEMU never starts without them: they are also the fence of this host."""
    check_same_stay(now, before)
    assert now.taken is not None
    update = {"late_writes": False, "awaited": None, "locks": has_locks or now.taken.locks}
    return now.model_copy(update={"taken": now.taken.model_copy(update=update)})
