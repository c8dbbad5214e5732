"""Overlays of VM disks: created for snapshots and copies, and merged when unneeded."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, TypeVar

import trio

from novacron.orchestration.frame.controller import Controller, report_error
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use, Verdict, snapshots_met
from novacron.orchestration.host.fence import Fence, shares_volumes
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.power import check_not_handed_over
from novacron.orchestration.vms.shared_volumes import SharedVolumes, own_leftovers
from novacron.pacing import stalls
from novacron.pacing.retry import backoff_delay
from novacron.record import Record
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices.registry import drive_of, writable_disks
from novacron.vm.errors import VmCapacityError, VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.hypervisor import START_TIMEOUT_SECONDS
from novacron.vm.live import overlays
from novacron.vm.live.overlays import OverlaySwitch
from novacron.vm.qemu import volume_switch
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Disk, Hardware, Vm
from novacron.vm.storage import allocation
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.volumes import (
    COMMIT_MARK_SUFFIX,
    Volume,
    new_name,
    other_files,
    owned_pools,
    volumes_of,
)

log = logging.getLogger("novacron.vms")

HardwareOrVm = TypeVar("HardwareOrVm", bound=Hardware)

MAX_SNAPSHOTS: Final = 250
"""Per VM. The drivers allow longer chains, leaving room for the trash, exports and clones."""
EXIT_SECONDS: Final = 5.0
"""How long a QEMU that has closed its monitor may take to exit."""
FIRST_RETRY_SECONDS: Final = 5.0
MAX_RETRY_SECONDS: Final = 900.0


class MergeOverlays(TaskArguments):
    KIND = "vm.merge"
    TRAITS = Traits(
        title="Committing overlays of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("pool",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="not given up",
            needs_whole_disks=False,
            displaces_view=True,
            failover="yields",
            is_brief=False,
            despite_rollback=True,
        ),
    )
    id: VmId
    gone: tuple[tuple[str, str], ...] = ()
    """Pool and name of the volumes whose content may be deleted."""


class DiscardOverlays(UndoStep):
    KIND = "merge_layers"
    id: VmId
    gone: tuple[tuple[str, str], ...] = ()


class _Retry(Record):
    due: float
    failures: int
    discarded: frozenset[Volume]
    cause: str = ""
    """What postponed the merge. The log warns only when that changes."""


class Overlays:
    """Creates and merges the disk overlays of this node's VMs. Callers hold the VM in a task."""

    def __init__(self, host: Host, fence: Fence) -> None:
        self.fence = fence
        self.shared = SharedVolumes(host, fence)
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._tasks = host.tasks
        self._retries: dict[str, _Retry] = {}
        self.controller = Controller(
            "retry postponed merges",
            self._retry_merge_when_due,
            keys=self._suspect_every_vm,
            after=partial(trio.sleep, FIRST_RETRY_SECONDS),
        )
        host.tasks.register(MergeOverlays, self.shared.leased(self._run_merge_task))
        host.tasks.register_undo(
            DiscardOverlays,
            lambda step: self.shared.as_owner(step.id, partial(self._discard, step)),
        )
        host.inventory.observers.append(self._suspect_interrupted_task)

    async def reconciled_guest(self, id: VmId) -> Guest | None:
        """Return the VM's guest after cleaning up any interrupted task, or None if not running."""
        guest = self._power.state(id).guest
        if guest is None:
            await self.shared.withdraw(id)
            return None
        try:
            await guest.wait_connected(START_TIMEOUT_SECONDS)
            # Before the guest resumes: it must not write to a volume that the record does not name.
            if (vm := self._inventory.get(id)).leftovers:
                await self.shared.publish(vm)
                if self._is_left_paused(id):  # The node may have died before it wrote the pool's.
                    await self._inventory.share_volumes(id)
            disks = writable_disks(vm)
            for pool in {disk.pool for disk in disks}:
                written = [disk.file for disk in disks if disk.pool == pool]
                owner = await self._owner(id, pool, guest)
                await driver_for(self._pools, pool).reconcile(id, owner, written)
            await volume_switch.end(guest.directory)
            await overlays.recover_guest(guest)
        except VmUnresponsiveError:
            if not await _wait_for_qemu_exit(guest):
                raise
            await self.shared.withdraw(id)
            return None
        return guest

    async def release_snapshots(self, id: VmId) -> None:
        """Have QEMU give up the write locks that an interrupted merge has left below snapshots."""
        # Otherwise a copy of a snapshot needs no answer from QEMU.
        if id in self._retries and self._power.state(id).guest is not None:
            await self.shared.as_owner(id, partial(self.reconciled_guest, id))

    async def resume_after_merge(self, id: VmId) -> None:
        """Resume a guest that a merge has left paused; its retry waits for the caller's task."""
        if self._is_left_paused(id):
            await self.shared.as_owner(id, partial(self.reconciled_guest, id))

    async def _owner(self, id: VmId, pool: str, guest: Guest | None) -> _VolumeOwner:
        vm = self._inventory.get(id)
        kept = await self._volumes_of_twins(vm, pool) | await self._volumes_being_read(vm, pool)
        return _VolumeOwner(self._inventory, self.shared, vm, pool, guest, kept)

    async def _volumes_being_read(self, vm: Vm, pool: str) -> set[str]:
        """Return the whole backing chains of the temporary snapshots of *vm* in *pool*."""
        read = [name for one in vm.snapshots if one.temporary for name in one.disks.values()]
        return await self._chains(vm, pool, read) if read else set()

    async def _volumes_of_twins(self, vm: Vm, pool: str) -> set[str]:
        """Return the whole backing chains that *vm* has in *pool* under another name of it."""
        if not (twins := await self._pools.twins(pool, owned_pools(vm))):
            return set()
        return await self._chains(
            vm, pool, (one.name for one in volumes_of(vm) if one.pool in twins)
        )

    async def _chains(self, vm: Vm, pool: str, names: Iterable[str]) -> set[str]:
        tree, found = await driver_for(self._pools, pool).list_vm_volumes(vm.id), set[str]()
        for name in names:
            while name and name not in found:
                found.add(name)
                name = tree.get(name, "")
        return found

    def check_snapshot_limit(self, vm: Vm) -> None:
        """Raise VmConflictError if *vm* has reached the snapshot limit."""
        if (count := len(vm.visible_snapshots())) >= MAX_SNAPSHOTS:
            raise VmConflictError(
                f"cannot create another snapshot of {vm.name}",
                why=f"the VM has {count} snapshots, and the limit is {MAX_SNAPSHOTS}",
                remedy=f"delete one: novacron vm snapshots {vm.name} --delete NAME",
            )

    async def name_overlays(self, vm: Vm, disks: Iterable[Disk]) -> list[Disk]:
        """Return *disks* with a new overlay file name for each writable disk."""
        return [
            disk.model_copy(update={"file": new_name(vm.id, disk.name)})
            if drive_of(disk).writable
            else disk
            for disk in disks
        ]

    async def create(self, disks: Sequence[Disk], overlays: Iterable[Disk]) -> None:
        """Create the volumes of *overlays*, each backed by the volume of its disk."""
        await allocation.require_room(self._pools, disks, "a snapshot")
        for disk, overlay in zip(disks, overlays, strict=True):
            if drive_of(disk).writable:
                await driver_for(self._pools, disk.pool).create_overlay(overlay.file, disk.file)

    async def prepare(self, task: TaskContext, vm: Vm) -> list[OverlaySwitch]:
        """Create an empty overlay for each disk and publish it in the VM's record.

        Pass the result to :func:`overlays.switch_overlays` for a running guest. The record comes
        first: an empty overlay reads as its backing volume, so a missed switch loses no write.
        """
        overlays = await self.name_overlays(vm, vm.disks)
        pairs = [pair for pair in zip(vm.disks, overlays, strict=True) if pair[0].kind == "disk"]
        created = tuple((overlay.pool, overlay.file) for _, overlay in pairs)
        await task.record_undo(DiscardOverlays(id=vm.id, gone=created))
        await self.shared.list_leftovers(vm, created)
        await self.shared.publish(vm)
        await self.create(vm.disks, overlays)
        names = {Volume(disk.pool, disk.file): overlay.file for disk, overlay in pairs}
        await self._inventory.modify(vm.id, lambda now: _with_disk_files_replaced(now, names))
        await self.shared.publish(vm)
        await self.shared.forget_leftovers(vm.id, created)
        switches = [
            OverlaySwitch(driver_for(self._pools, disk.pool), disk.file, overlay.file)
            for disk, overlay in pairs
        ]
        if (guest := self._power.state(vm.id).guest) is not None:
            for driver, current, overlay in switches:
                await driver.prepare(current, guest)
                await self._hypervisor.grant_volume_access(driver.pool.name, overlay)
        else:
            await self.shared.withdraw(vm.id)
            for driver, current, overlay in switches:
                await driver.copy_bitmaps(current, overlay)
        return switches

    async def _discard(self, step: DiscardOverlays) -> None:
        """Delete a failed task's overlays; those already written to are merged by a new task."""
        await self._merge_unneeded_overlays(
            step.id, {Volume(*one) for one in step.gone}, None, delete_only=True
        )
        if (vm := self._inventory.vms.get(step.id)) is not None:
            await self.merge_if_needed(vm)

    async def merge_if_needed(self, vm: Vm) -> None:
        if await self._has_unmerged_overlays(vm):
            await self.merge_later(vm, ())

    async def merge_later(self, vm: Vm, discarded: Iterable[tuple[str, str]]) -> None:
        """Queue a task that runs :meth:`consolidate` after the task that holds *vm*."""
        arguments = MergeOverlays(id=vm.id, gone=tuple((pool, name) for pool, name in discarded))
        await self._tasks.enqueue(arguments, vm.name, holds=[vm.id], resumes=True)

    async def _run_merge_task(self, task: TaskContext, arguments: MergeOverlays) -> None:
        postponed = await self.consolidate(arguments.id, arguments.gone, task)
        await task.commit(result={"merge_postponed": postponed} if postponed else None)

    async def consolidate(
        self,
        id: VmId,
        discarded: Iterable[Sequence[str]] = (),
        task: TaskContext | None = None,
        *,
        use: Use = Use.MERGE,
    ) -> str:
        """Delete unreferenced *discarded* volumes (pool, name) and merge all unneeded overlays.

        Safe to interrupt. Returns why a merge was postponed for a later retry, or an empty string.
        While a temporary snapshot is being read, it merges only above that one, and not at all if
        *use* waits for its reader.
        """
        earlier = self._retries.get(id, _Retry(0.0, 0, frozenset()))
        volumes = earlier.discarded | {Volume(*one) for one in discarded}
        try:
            await self._merge_unneeded_overlays(id, volumes, task, use=use)
        except BaseException as exc:
            failures = earlier.failures + 1
            delay_seconds = backoff_delay(failures, FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS)
            self._retries[id] = _Retry(trio.current_time() + delay_seconds, failures, volumes)
            self.controller.enqueue(id)
            if not isinstance(exc, VmCapacityError | VmConflictError | PoolUnavailableError):
                raise
            self._retries[id] = self._retries[id]._replace(cause=exc.what)
            if exc.what != earlier.cause:
                log.warning("overlay merge postponed: %s: %s", exc.what, exc.why, extra={"vm": id})
            # Resume a guest that was paused for the merge.
            await self.reconciled_guest(id)
            return f"{exc.what}: {exc.why}"
        self._retries.pop(id, None)
        return ""

    async def _merge_unneeded_overlays(
        self,
        id: VmId,
        discarded: Collection[Volume],
        task: TaskContext | None,
        *,
        delete_only: bool = False,
        use: Use = Use.MERGE,
    ) -> None:
        def report_merge_progress(part: float) -> None:
            if task is not None:
                task.progress("merging overlays", round(part * 100), 100, "")

        while (vm := self._inventory.vms.get(id)) is not None:
            # If another node may be running the VM, this record may be out of date.
            check_not_handed_over(vm)
            await self.shared.publish(vm)
            guest = await self.reconciled_guest(id)
            discarded = {*discarded, *await self._delete_leftover_files(id)}
            # An export reads its snapshot without holding the VM; deleting that snapshot merges.
            delete_only = delete_only or bool(snapshots_met(use, vm, Verdict.WAITS))
            refusals: list[VmError] = []
            try:
                for pool in sorted({one.pool for one in (*volumes_of(vm), *discarded)}):
                    names = [one.name for one in discarded if one.pool == pool]
                    try:
                        owner = await self._owner(id, pool, guest)
                        await driver_for(self._pools, pool).merge_unneeded_overlays(
                            id, owner, names, report_merge_progress, delete_only=delete_only
                        )
                        # The last snapshot that a moved disk left in this pool may have gone.
                        if not delete_only and pool not in owned_pools(vm):
                            await driver_for(self._pools, pool).delete_empty_vm_directory(id)
                    except (VmCapacityError, PoolUnavailableError) as exc:
                        # The other pools' chains do not depend on this one.
                        refusals.append(exc)
            except VmUnresponsiveError:
                if guest is None or not await _wait_for_qemu_exit(guest):
                    raise
                continue  # without QEMU
            except VmError:
                await self.reconciled_guest(id)
                raise
            if refusals:
                raise refusals[0]
            await self.shared.forget_leftovers(id, self._inventory.vms.get(id, vm).leftovers)
            return

    async def _delete_leftover_files(self, id: VmId) -> set[Volume]:
        """Delete the unused leftovers that are no overlays, and return the overlays."""
        vm, pools = self._inventory.get(id), {pool.name for pool in self._pools.all()}
        leftovers = {one for one in own_leftovers(vm) if one.pool in pools}
        volumes = {one for one in leftovers if one.name.endswith(".qcow2")}
        for pool, name in sorted(leftovers - volumes):
            # A mark goes only after its overlay.
            if name not in other_files(vm, pool) and not name.endswith(COMMIT_MARK_SUFFIX):
                await driver_for(self._pools, pool).delete(name)
        return volumes

    def _suspect_interrupted_task(self, before: Vm | None, vm: Vm | None) -> None:
        """Check a VM that has failed over to this node, or whose task may end before its clean-up."""
        if vm is not None and (vm.leftovers or (before is None and vm.taken is not None)):
            self._retries.setdefault(vm.id, _Retry(0.0, 0, frozenset()))
            self.controller.enqueue(vm.id)

    def _suspect_every_vm(self) -> list[str]:
        """Return the ids of all VMs to check: an earlier run of the node may have left merges."""
        for id in self._inventory.vms:
            self._retries.setdefault(id, _Retry(0.0, 1, frozenset()))
        return list(self._retries)

    async def _retry_merge_when_due(self, id: VmId) -> float | None:
        retry = self._retries.get(id)
        if retry and (retry.due <= trio.current_time() or self._is_left_paused(id)):
            await self._retry_postponed_merge(id, retry)
        if (retry := self._retries.get(id)) is None:
            return None
        # One that is due already waits for a task, an export or a pool.
        left = retry.due - trio.current_time()
        return left if left > 0 and not self._is_left_paused(id) else FIRST_RETRY_SECONDS

    def _is_left_paused(self, id: VmId) -> bool:
        """Return whether the guest cannot run until a merge has continued."""
        guest = self._power.state(id).guest
        return guest is not None and volume_switch.is_under_way(guest.directory)

    async def _retry_postponed_merge(self, id: VmId, retry: _Retry) -> None:
        vm = self._inventory.vms.get(id)
        if vm is None:
            self._retries.pop(id, None)
            return
        # A paused guest waits for no reader: the task resumes it, and postpones the rest.
        is_paused = self._is_left_paused(id)
        must_wait = (
            self._tasks.busy(id) if is_paused else self._power.claims.must_wait(Use.MERGE, vm)
        )
        if must_wait or self._awaits_fence(vm):
            return
        if self._pools.absence_error({one.pool for one in volumes_of(vm)} - self._pools.given_up):
            return
        # In case the task is refused before it runs.
        self._retries[id] = retry._replace(due=trio.current_time() + MAX_RETRY_SECONDS)
        try:
            if (
                is_paused
                or retry.discarded
                or vm.leftovers
                or await self._has_unmerged_overlays(vm)
            ):
                await self.merge_later(vm, ())
            else:
                self._retries.pop(id, None)
        except (VmError, OSError) as exc:
            log.warning("cannot check for unmerged overlays: %s", exc, extra={"vm": vm.name})
            report_error(exc, f"check {vm.name} for unmerged overlays")

    def _awaits_fence(self, vm: Vm) -> bool:
        """Return whether a merge would be refused for lack of a lease, or delay a fail-over's start."""
        if not shares_volumes(vm):
            return False
        is_starting = vm.wanted == "running" and not self._power.state(vm.id).has_qemu
        return (
            vm.has_late_writes
            or (is_starting and vm.taken is not None)
            or not self.fence.has_lease(vm)
        )

    async def _has_unmerged_overlays(self, vm: Vm) -> bool:
        volumes = volumes_of(vm)
        for pool in {one.pool for one in volumes}:
            needed = {one.name for one in volumes if one.pool == pool}
            needed |= await self._volumes_of_twins(vm, pool)
            if await driver_for(self._pools, pool).has_unmerged_overlays(vm.id, needed):
                return True
        return False


class _VolumeOwner:
    """The interface through which a pool's storage driver accesses a VM."""

    def __init__(
        self,
        inventory: Inventory,
        shared: SharedVolumes,
        vm: Vm,
        pool: str,
        guest: Guest | None,
        kept: set[str],
    ) -> None:
        self._kept = kept
        self._inventory = inventory
        self._shared = shared
        self._vm = vm
        self._pool = pool
        self.guest = guest

    def needed(self) -> set[str]:
        """Return the names of the volumes in this pool that the VM's record refers to."""
        volumes = volumes_of(self._inventory.get(self._vm.id))
        return {one.name for one in volumes if one.pool == self._pool} | self._kept

    async def rename(self, old: str, new: str) -> None:
        """Rename a volume in the VM's record, and publish that."""
        volume = Volume(self._pool, old)
        await self._inventory.modify(
            self._vm.id,
            lambda vm: self._shared.with_committed(_with_volume_renamed(vm, volume, new), volume),
        )
        await self.confirm()

    async def confirm(self) -> None:
        await self._shared.publish(self._vm)

    async def withdraw(self) -> None:
        await self._shared.withdraw(self._vm.id)

    def paused(self) -> contextlib.AbstractAsyncContextManager[None]:
        assert self.guest is not None
        return overlays.paused_for_merge(self.guest)


def _with_disk_files_replaced(hardware: HardwareOrVm, names: Mapping[Volume, str]) -> HardwareOrVm:
    disks = tuple(
        disk.model_copy(update={"file": names.get(Volume(disk.pool, disk.file), disk.file)})
        for disk in hardware.disks
    )
    return hardware.model_copy(update={"disks": disks})


def _with_volume_renamed(vm: Vm, old: Volume, new: str) -> Vm:
    """Return the VM with one disk file renamed in its disks and in all its snapshots."""
    snapshots = []
    for snapshot in vm.snapshots:
        pools = {disk.id: disk.pool for disk in (snapshot.hardware or vm).disks}
        disks = {
            id: new if (pools.get(id), name) == old else name for id, name in snapshot.disks.items()
        }
        hardware = snapshot.hardware and _with_disk_files_replaced(snapshot.hardware, {old: new})
        snapshots.append(snapshot.model_copy(update={"disks": disks, "hardware": hardware}))
    return _with_disk_files_replaced(vm, {old: new}).model_copy(
        update={"snapshots": tuple(snapshots)}
    )


async def _wait_for_qemu_exit(guest: Guest) -> bool:
    with stalls.move_on_after(EXIT_SECONDS):
        await guest.settled.wait()
    return guest.settled.is_set()
