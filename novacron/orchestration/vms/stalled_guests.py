"""Gets the guests going again whose disk requests have failed, in every kind of pool.

docs/internals/disk-errors.md explains the order of the steps.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import AsyncIterator, Collection
from typing import Final
from weakref import WeakKeyDictionary

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.hooks import Hooks
from novacron.pacing import clock, stalls
from novacron.pacing.retry import backoff_delay
from novacron.tasks.kinds import holding_of
from novacron.tasks.queue import Task
from novacron.tasks.record import ENDED
from novacron.units import VmId
from novacron.vm.devices.registry import drive_of
from novacron.vm.errors import VmConflictError, VmUnavailableError, VmUnresponsiveError
from novacron.vm.pool_access import written_pools
from novacron.vm.qemu.disk_errors import UNKNOWN_DISK
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.block_nodes import DISK_TIMEOUT_SECONDS
from novacron.vm.storage.disk_faults import MAX_REPEATS, DiskFault
from novacron.vm.storage.drivers import driver_for, has_block_devices

log = logging.getLogger("novacron.vm")

POLL_SECONDS: Final = 1.0
FIRST_DELAY_SECONDS: Final = 2.0
MAX_DELAY_SECONDS: Final = 30.0
"""A guest whose request fails again, as on a thin LUN that is full, is tried less and less often."""
REPAIR_SECONDS: Final = 180.0
"""For one attempt. An NFS server that has restarted grants no lock during its grace period."""
RESUME_SECONDS: Final = 15.0
"""For an attempt that an operator or a pool's own loop waits for."""
RESTART_INTERVAL_SECONDS: Final = 300.0
"""A VM that fails again sooner stays paused meanwhile: the restart has not helped."""


class _Attempts:
    def __init__(self) -> None:
        self.lock = trio.Lock()
        self.due = -math.inf
        self.repeats = 0
        """How often the guest was resumed since it last ran for a while."""
        self.incomplete: set[str] = set()
        """The disks that were still being copied when they failed. Their source is the likely
        cause, which neither new descriptors nor a restart would mend."""


class StalledGuests:
    def __init__(self, host: Host, hooks: Hooks) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._tasks = host.tasks
        self._fence = Fence(hooks)
        self._quorum_check = hooks.quorum_check
        self._attempts: WeakKeyDictionary[Guest, _Attempts] = WeakKeyDictionary()
        self._restarted_at: dict[str, float] = {}
        self.failed_at: dict[str, dict[str, float]] = {}
        """By VM id and pool: when a disk was last known to fail, in seconds since the epoch."""
        self.controller = Controller(
            "resume VMs after I/O errors",
            self._reconcile,
            keys=lambda: [one.id for one in host.power.all_guests() if one.disk_errors.failed],
            watches=[
                watch_events(host.events, "vm", lambda event: self._if_failed(VmId(event.subject)))
            ],
            workers=UNLIMITED,
        )
        host.inventory.observers.append(self._forget_departed)

    def _if_failed(self, id: VmId) -> list[str]:
        return [id] if (guest := self._power.state(id).guest) and guest.disk_errors.failed else []

    def _forget_departed(self, before: Vm | None, after: Vm | None) -> None:
        if before is not None and after is None:
            self._restarted_at.pop(before.id, None)
            self.failed_at.pop(before.id, None)

    def of_pool(self, name: str) -> PoolGuests:
        """Return the guests of a pool of block devices, whose own loop knows when it works."""
        return PoolGuests(self, name)

    def find(self, pool: str) -> list[tuple[Vm, Guest]]:
        """Return the guests that wait because *pool* has failed their requests, or is full."""
        guests = self._power.all_guests()
        return [
            (vm, guest)
            for guest in guests
            if (guest.disk_errors.failed or guest.has_disk_error)
            and (vm := self._inventory.vms.get(guest.id))
            and any(disk.pool == pool for disk in self._suspects(vm, guest))
        ]

    def _suspects(self, vm: Vm, guest: Guest) -> list[Disk]:
        full = [] if guest.full_disk is None else _named(vm, [guest.full_disk])
        # The space of other pools is not the guest's to try for: the agent waits for it.
        full = [one for one in full if has_block_devices(self._pools, one.pool)]
        return [*failed_disks(vm, guest), *full]

    def forget_attempts(self, guest: Guest) -> None:
        attempts = self._attempts.setdefault(guest, _Attempts())
        attempts.due, attempts.repeats = -math.inf, 0

    def _note_failure(self, vm: Vm, guest: Guest) -> set[str]:
        disks = failed_disks(vm, guest)
        attempts = self._attempts.setdefault(guest, _Attempts())
        attempts.incomplete |= {disk.name for disk in disks if disk.restoring}
        pools = {disk.pool for disk in disks}
        self.failed_at.setdefault(vm.id, {}).update(dict.fromkeys(pools, clock.wall()))
        return pools

    async def _reconcile(self, id: VmId) -> float | None:
        vm, guest = self._inventory.vms.get(id), self._power.state(id).guest
        if vm is None or guest is None or not guest.disk_errors.failed:
            return None
        pools = self._note_failure(vm, guest)
        if not pools or not all(has_block_devices(self._pools, pool) for pool in pools):
            await self.resume_if_due(vm, guest, REPAIR_SECONDS)
        elif not guest.disk_errors.outlook:
            guest.set_disk_outlook("the VM continues once this host can write to the pool")
        return POLL_SECONDS

    async def resume_if_due(self, vm: Vm, guest: Guest, timeout_seconds: float) -> None:
        """Make one attempt, unless the last was too recent. A failure shows in the VM's ``why``."""
        attempts = self._attempts.setdefault(guest, _Attempts())
        if trio.current_time() < attempts.due or attempts.lock.locked():
            return
        try:
            async with self._attempt(vm, guest, timeout_seconds):
                if why := await self._repair(vm, guest):
                    await self._restart(vm, guest, why)
                else:
                    await self._continue(vm, guest)
        except NovaCronError as exc:
            outlook = f"the VM waits because {self._cause(vm, guest, exc)}"
            if guest.disk_errors.failed and outlook != guest.disk_errors.outlook:
                guest.set_disk_outlook(outlook)
                log.warning("%s: %s", _describe(vm, guest), exc, extra={"vm": vm.name})

    async def resume(self, vm: Vm, guest: Guest) -> None:
        """Resume a guest for an operator, under the same conditions. Raises NovaCronError."""
        if guest.disk_errors.failed:
            guest.disk_errors.is_held, guest.disk_errors.has_paused = False, True
            async with self._attempt(vm, guest, RESUME_SECONDS):
                if why := await self._repair(vm, guest):
                    raise VmConflictError(
                        f"cannot resume {vm.name} after an I/O error",
                        why=why,
                        remedy=f"novacron vm restart --force {vm.name}",
                    )
                await self._continue(vm, guest)
        else:
            await guest.resume()

    async def check_task(self, task: Task, vm: Vm) -> None:
        """Raise VmError unless *task* may work on the disks of *vm*, which can lock them anew."""
        guest = self._power.state(vm.id).guest
        if guest is None or not guest.disk_errors.failed:
            return
        await self._confirm_owner(vm, guest)
        if guest.disk_errors.why_unfit and not task.holding.ends_guest:
            raise VmConflictError(
                f"{vm.name} needs a restart after an I/O error",
                why=guest.disk_errors.why_unfit,
                remedy=f"novacron vm restart --force {vm.name}",
            )
        # The next node would know neither why the guest is paused nor that writes may be lost.
        if task.holding.effect == "send" and task.state not in ENDED and guest.disk_errors.failed:
            raise VmConflictError(
                f"cannot migrate {vm.name}",
                why=f"it is paused by an {_describe(vm, guest)}",
                remedy="wait until it continues, or stop it first with `novacron vm stop --force`",
            )

    @contextlib.asynccontextmanager
    async def _attempt(self, vm: Vm, guest: Guest, timeout_seconds: float) -> AsyncIterator[None]:
        with stalls.move_on_after(timeout_seconds):
            async with self._attempts.setdefault(guest, _Attempts()).lock:
                yield
            return
        raise VmUnresponsiveError(
            f"cannot resume {vm.name} after an I/O error",
            why="its storage does not respond",
            remedy="run `novacron doctor`; the VM continues by itself once its pool works",
        )

    def _cause(self, vm: Vm, guest: Guest, error: NovaCronError) -> str:
        for disk in failed_disks(vm, guest):
            if self._pools.absence_error([disk.pool]):
                return f"pool {disk.pool} is unavailable"
        return error.why or error.what

    def _check_is_free(self, vm: Vm, guest: Guest) -> None:
        kind, now = self._tasks.busy(vm.id), self._inventory.vms.get(vm.id)
        if now is None or not self._power.is_in_use(guest) or guest.ended.is_set():
            why = "it is migrating or has stopped"
        elif guest.freeze_reason:
            why = guest.freeze_reason
        elif holding_of(kind).relies_on_pause:
            why = f"the task {kind} is running"
        elif now.importing is not None and now.importing.halted:
            why = "its import was halted"
        elif guest.disk_errors.lacks_source and any(disk.restoring for disk in now.disks):
            why = "the backup or source that it is being copied from is unavailable"
        else:
            return
        raise VmConflictError(
            f"cannot resume {vm.name} after an I/O error",
            why=why,
            remedy=f"novacron vm show {vm.name}",
        )

    async def _confirm_owner(self, vm: Vm, guest: Guest) -> None:
        shared = {pool.name for pool in self._pools.all() if pool.shared}
        can_move = vm.replicate_seconds or not shared.isdisjoint(written_pools(vm))
        if can_move and guest.disk_errors.failed:
            await (await self._quorum_check.use())(vm)
        elif can_move:  # A full pool is no fence.
            await self._fence.confirm_owner(vm.id)
            self._fence.deadline(vm.id, vm.name)

    async def _repair(self, vm: Vm, guest: Guest) -> str:
        """Make QEMU's disks usable; return why it cannot continue, if so. Raises NovaCronError."""
        errors, attempts = guest.disk_errors, self._attempts[guest]
        self._check_is_free(vm, guest)
        is_running = (await guest.execute("query-status"))["running"]
        if UNKNOWN_DISK in errors.failed:
            await errors.read_stopped_disks(guest.execute)
        if errors.failed:
            self._note_failure(vm, guest)
            errors.has_paused |= is_running
            await errors.save()
            if is_running:
                await guest.execute("stop", within=DISK_TIMEOUT_SECONDS)
        if trio.current_time() - attempts.due > MAX_DELAY_SECONDS:
            attempts.repeats = 0
        await self._confirm_owner(vm, guest)
        suspects, incomplete = self._suspects(vm, guest), attempts.incomplete & errors.failed.keys()
        if incomplete and await _is_source_at_fault(
            guest, _named(vm, incomplete), attempts.repeats
        ):
            suspects = []
        for pool in sorted({disk.pool for disk in suspects}):
            self._check_is_free(vm, guest)
            disks = [one for one in suspects if one.pool == pool]
            # Failures that a source may have caused prove nothing about QEMU.
            fault = await _fault_of(guest, disks, 0 if incomplete else attempts.repeats)
            if not errors.why_unfit:
                errors.why_unfit = await driver_for(self._pools, pool).repair_guest(guest, fault)
                await errors.save()
        # The VM may have been taken before QEMU had its locks again. From now on, that needs them.
        try:
            await self._confirm_owner(vm, guest)
        except VmConflictError:
            await guest.kill()  # Any other end would flush its outdated tables.
            raise
        self._check_is_free(vm, guest)
        return errors.why_unfit

    async def _continue(self, vm: Vm, guest: Guest) -> None:
        errors, attempts = guest.disk_errors, self._attempts[guest]
        is_wanted = (errors.has_paused or guest.has_disk_error) and not errors.is_held
        if is_wanted and not attempts.repeats:
            log.warning("VM continues after: %s", _describe(vm, guest), extra={"vm": vm.name})
        attempts.repeats += 1
        delay_seconds = backoff_delay(attempts.repeats, FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS)
        attempts.due = trio.current_time() + delay_seconds
        failed, errors.failed = errors.failed, {}
        try:
            if is_wanted:
                await guest.resume()
        except BaseException:
            errors.failed = failed | errors.failed
            raise
        if not errors.failed:
            errors.has_paused = False
            attempts.incomplete.clear()
        guest.set_disk_outlook("the node tries the request again" if errors.failed else "")
        await errors.save()

    async def _restart(self, vm: Vm, guest: Guest, why: str) -> None:
        since_seconds = trio.current_time() - self._restarted_at.get(vm.id, -math.inf)
        if kind := self._tasks.busy(vm.id):
            delay = f"the task {kind} is running"
        elif guest.disk_errors.is_held:
            delay = "an operator has paused it"
        elif since_seconds < RESTART_INTERVAL_SECONDS:
            delay = "its last restart has not helped"
        else:
            reason = guest.disk_errors.restart_reason = f"{_describe(vm, guest)}: {why}"
            log.error("VM is restarted after: %s", reason, extra={"vm": vm.name})
            self._restarted_at[vm.id] = trio.current_time()
            guest.restart_until = math.inf
            await guest.kill()
            await guest.ended.wait()
            return
        self._attempts[guest].due = trio.current_time() + FIRST_DELAY_SECONDS
        raise VmUnavailableError(
            f"cannot restart {vm.name} yet", why=f"it needs a restart ({why}), but {delay}"
        )


class PoolGuests:
    """The stalled guests of one pool."""

    def __init__(self, guests: StalledGuests, pool: str) -> None:
        self._guests, self._pool = guests, pool

    def find(self) -> list[tuple[Vm, Guest]]:
        return self._guests.find(self._pool)

    def forget_attempts(self) -> None:
        """Call this when the cause of their errors has changed."""
        for _, guest in self.find():
            self._guests.forget_attempts(guest)

    async def resume(self) -> None:
        """Call this only while the host may write to the pool."""
        async with trio.open_nursery() as nursery:
            for vm, guest in self.find():
                nursery.start_soon(self._guests.resume_if_due, vm, guest, RESUME_SECONDS)


def _named(vm: Vm, names: Collection[str]) -> list[Disk]:
    """QEMU does not always name a disk, and then any of them may be meant."""
    is_vague = not {disk.name for disk in vm.disks}.issuperset(names)
    return [disk for disk in vm.disks if is_vague or disk.name in names]


def failed_disks(vm: Vm, guest: Guest) -> list[Disk]:
    """Return the disks of *vm* that await their repair."""
    return _named(vm, guest.disk_errors.failed)


async def _is_source_at_fault(guest: Guest, disks: Collection[Disk], repeats: int) -> bool:
    """Return whether to spare the driver's repair for *disks*, which are still being copied.

    Lost locks fail the copy too, for ever. Only with direct I/O is a needless repair harmless.
    """
    if guest.full_disk is not None:
        return False
    if repeats < MAX_REPEATS or await guest.execute("query-block-jobs"):
        return True
    names = {drive_of(disk).node_name for disk in disks}
    nodes = await guest.execute("query-named-block-nodes", {"flat": True})
    return not all(one["cache"]["direct"] for one in nodes if one["node-name"] in names)


async def _fault_of(guest: Guest, disks: Collection[Disk], repeats: int) -> DiskFault:
    written, failed = [one for one in disks if drive_of(one).writable], guest.disk_errors.failed
    return DiskFault(
        {one.file: one.size_bytes for one in written},
        is_full=guest.full_disk is not None,
        has_failed_write=any(failed.get(one.name, bool(failed)) for one in written),
        has_lost_variables=await guest.disk_errors.has_lost_variables(),
        repeats=repeats,
    )


def _describe(vm: Vm, guest: Guest) -> str:
    errors = guest.disk_errors
    if not errors.failed:
        return guest.why_with_pool(vm)
    return errors.name_disks(errors.failed, {disk.name: disk.pool for disk in vm.disks})
