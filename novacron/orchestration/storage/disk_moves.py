"""Moving a VM's disk to another pool, also while the VM runs.

The guest is paused while its record changes, and the end of a move is the same as its rollback:
keep the copy that the VM uses, and delete the other once both are proven to be different files.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TypeVar

import trio

from novacron.files.stored import new_id
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.host.claim_rules import Use
from novacron.orchestration.host.costs import (
    FULL_SIZE,
    CostlyTask,
    cost_of_disks,
    disks_of,
)
from novacron.orchestration.host.promises import Change
from novacron.orchestration.host.unfinished_disks import check_may_run
from novacron.orchestration.storage.disks import (
    check_writable,
    find_disk,
    find_disk_by_id,
    with_disk,
)
from novacron.orchestration.storage.requests import MoveDisk
from novacron.orchestration.storage.restores import VmRestores
from novacron.orchestration.vms.overlays import Overlays
from novacron.orchestration.vms.trash.entries import (
    displaced_disk,
    trash_entries_of_vm,
    with_snapshot_added,
)
from novacron.orchestration.vms.trash.store import TrashStore
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import UndoStep
from novacron.tasks.rollback import Trashed
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.devices import registry, state_files
from novacron.vm.hypervisor import START_TIMEOUT_SECONDS
from novacron.vm.live import disk_move, disk_setup, disk_threads, overlays
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Disk, Hardware, Vm
from novacron.vm.storage import allocation, block_nodes
from novacron.vm.storage.drivers import driver_for, has_block_devices
from novacron.vm.storage.twins import check_not_twins, is_spare_copy
from novacron.vm.storage.volumes import Volume, new_name, owned_pools, volumes_of

AnyHardware = TypeVar("AnyHardware", bound=Hardware)


class MoveDiskTask(CostlyTask):
    KIND = "vm.disk.move"
    TRAITS = Traits(
        title="Moving a disk of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=("link",),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId
    disk: str
    pool: str

    def cost(self, host: Host) -> str:
        disks = (disk for disk in disks_of(host, self.id, self.disk) if disk.pool != self.pool)
        moved = [disk.model_copy(update={"pool": self.pool}) for disk in disks]
        return cost_of_disks(host.pools, moved, f"the disk takes {{}}, {FULL_SIZE}")


class SettleDisk(UndoStep):
    KIND = "settle_moved_disk"
    id: VmId
    old: Disk
    new: Disk
    qemu: int | None  # the start time of the process that mirrors


class SettleFiles(UndoStep):
    KIND = "settle_moved_files"
    id: VmId
    old: str
    new: str
    move: str
    qemu: int | None


class DiskMoves:
    def __init__(
        self,
        host: Host,
        layers: Overlays,
        trash: TrashStore,
        restores: VmRestores,
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._admission = host.admission
        self._tasks = host.tasks
        self._claims = host.power.claims
        self._overlays = layers
        self._trash = trash
        self._restores = restores
        host.tasks.register(MoveDiskTask, self._run)
        host.tasks.register_undo(SettleDisk, self._settle_disk)
        host.tasks.register_undo(SettleFiles, self._settle_files)

    async def move(self, request: MoveDisk, caller: str) -> Task:
        vm = self._inventory.get(request.vm)
        disk, pool = find_disk(vm, request.disk), self._pools.get(request.pool).name
        await self._check(vm, disk, pool)
        arguments = MoveDiskTask(id=vm.id, disk=disk.id, pool=pool)
        return await self._tasks.enqueue(
            arguments, vm.name, caller=caller, holds=[vm.id], resumes=True
        )

    def plan_move(self, request: MoveDisk) -> Change:
        vm = self._inventory.get(request.vm)
        disk, pool = find_disk(vm, request.disk), self._pools.get(request.pool).name

        async def check() -> None:
            await self._check(vm, disk, pool)
            check_may_run(MoveDiskTask, vm)
            if disk.pool != pool:
                await self._require_room_for_copy(disk, pool)

        after = vm if disk.pool == pool else _with_moved_disk(_in_pool(pool, vm, disk), vm)
        return Change(
            edited=[_with_home(pool, after) if _has_left_home(after) else after], check=check
        )

    async def _check(self, vm: Vm, disk: Disk, pool: str) -> None:
        new = await self._plan(vm, disk, pool)
        if disk.pool != pool:
            await allocation.require_room(self._pools, [new], f"disk {disk.name}")

    async def _require_room_for_copy(self, disk: Disk, pool: str) -> None:
        needed = await driver_for(self._pools, disk.pool).chain_bytes(disk.file)
        what = f"disk {disk.name}"
        await self._pools.require_space(self._pools.get(pool), needed, what, staged=False)

    async def _plan(self, vm: Vm, disk: Disk, pool: str) -> Disk:
        check_writable(vm, disk, "move")
        what = f"cannot move disk {disk.name} of {vm.name}"
        self._claims.check(Use.MOVE, vm, what)
        await self._pools.require_present([disk.pool, pool])
        new = _in_pool(pool, vm, disk)
        await self._admission.admit(with_disk(new, vm), Purpose.EDIT, before=vm)
        if (guest := self._power.state(vm.id).running_guest) is not None:
            await disk_threads.check_move(self._pools, guest, disk, pool)
        # After admission, which gives a new pool its identity.
        await check_not_twins(self._pools, disk.pool, pool, what)
        if _has_left_home(with_disk(new, vm)):
            await check_not_twins(self._pools, vm.pool, pool, what)
        return new

    async def _run(self, task: TaskContext, arguments: MoveDiskTask) -> None:
        await self._claims.displace(Use.MOVE, arguments.id, task)
        guest = await self._overlays.reconciled_guest(arguments.id)
        vm, pool = self._inventory.get(arguments.id), arguments.pool
        disk = find_disk_by_id(vm, arguments.disk)
        new = await self._plan(vm, disk, pool)
        if guest is not None:
            await disk_setup.allow_pool(self._pools, guest, pool)
        if disk.pool != pool:
            await self._move_disk(task, vm, guest, disk, new)
        # Too late to cancel: the disk has moved.
        with trio.CancelScope(shield=True):
            vm = self._inventory.get(vm.id)
            if _has_left_home(vm):
                await self._move_files(task, vm, self._power.state(vm.id).guest, pool)
            result = {"id": vm.id, "name": vm.name, "disk": disk.name, "pool": pool}
            warnings = self._power.fence.risks_of(vm)
            if disk.pool != pool and any(disk.id in one.disks for one in vm.snapshots):
                warnings.append(
                    "the disk's snapshots and trash entries stay in their pool, and restoring one takes the disk back there"
                )
            was_device, is_device = (
                has_block_devices(self._pools, one) for one in (disk.pool, pool)
            )
            if guest is not None and is_device and not was_device:
                # QEMU cannot change the error policy of a device that the guest has.
                warnings.append(
                    f"until the VM is restarted or migrated, an I/O error in pool {pool} reaches the guest instead of pausing it"
                )
            if warnings:
                result["warning"] = "; ".join(warnings)
            await task.commit(result=result)

    async def _move_disk(
        self, task: TaskContext, vm: Vm, guest: Guest | None, old: Disk, new: Disk
    ) -> None:
        source, target = driver_for(self._pools, old.pool), driver_for(self._pools, new.pool)
        await self._require_room_for_copy(old, new.pool)
        check = partial(disk_move.check_pools, self._pools, old, new)
        await check()
        step = SettleDisk(id=vm.id, old=old, new=new, qemu=guest.process.started if guest else None)
        await task.record_undo(step)
        await target.create(new.file, (await source.info(old.file)).size_bytes, exact=True)
        record = partial(self._inventory.modify, vm.id, partial(_with_moved_disk, new))

        def report(part: float) -> None:
            task.progress(f"copying {old.name} to pool {new.pool}", round(part * 100), 100, "")

        report(0)
        if guest is None:
            await disk_move.copy_stopped(self._pools, old, new, report)
            await record()
        else:
            await disk_move.mirror(
                self._hypervisor, self._pools, guest, vm, new, report, check, record
            )
        with trio.CancelScope(shield=True):
            await self._settle_disk(step)

    async def _same_guest(self, id: VmId, qemu: int | None) -> Guest | None:
        guest = self._power.state(id).guest
        if guest is None or guest.process.started != qemu:
            return None
        await guest.wait_connected(START_TIMEOUT_SECONDS)
        return None if guest.ended.is_set() else guest

    async def _settle_disk(self, step: SettleDisk) -> Trashed:
        old, new, trashed = step.old, step.new, []
        if (vm := self._inventory.vms.get(step.id)) is None:
            # Another node may have recovered the VM, and use either copy.
            return None
        recorded = Volume(new.pool, new.file) in volumes_of(vm)
        if (guest := await self._same_guest(vm.id, step.qemu)) is not None:
            if not recorded:
                # QEMU has not switched either, and its job may be waiting for a full pool.
                await overlays.recover_guest(guest)
            if not (moved := await disk_move.settle(guest, new)) and recorded:
                await self._inventory.modify(vm.id, partial(with_disk, old))
            await overlays.recover_guest(guest)
            await disk_move.close_spare_volume(self._pools, guest, old, new, moved=moved)
        elif recorded and step.qemu is not None and await self._is_left_behind(vm, old):
            # Someone may have resumed the guest before QEMU had switched.
            entry = displaced_disk(vm, old, new_id(), self._trash.new_marker("rollback"))
            vm = await self._inventory.modify(vm.id, lambda now: with_snapshot_added(now, entry))
            trashed = [trash_entries_of_vm(vm)[-1].summary()]
        copies = [Volume(old.pool, old.file), Volume(new.pool, new.file)]
        if not await self._has_disk_elsewhere(vm.id, old.id, copies):
            return trashed
        if step.qemu is None and not recorded:
            # Ceph takes a cancelled qemu-img for a user of the copy, which would postpone this.
            await driver_for(self._pools, new.pool).delete(new.file)
        await self._overlays.consolidate(vm.id, copies)
        for pool in {old.pool, new.pool} - owned_pools(self._inventory.get(vm.id)):
            await driver_for(self._pools, pool).delete_empty_vm_directory(vm.id)
        return trashed

    async def _has_disk_elsewhere(self, vm_id: VmId, disk_id: str, copies: list[Volume]) -> bool:
        """Return whether the disk outlives the deletion of the *copies* that it does not use."""
        disks = self._inventory.get(vm_id).disks
        used = [Volume(one.pool, one.file) for one in disks if one.id == disk_id]
        pairs = [(spare, kept) for kept in used for spare in copies if spare != kept]
        return all([await is_spare_copy(self._pools, *pair) for pair in pairs])

    async def _is_left_behind(self, vm: Vm, disk: Disk) -> bool:
        unknown = Volume(disk.pool, disk.file) not in volumes_of(vm)
        return unknown and await driver_for(self._pools, disk.pool).exists(disk.file)

    async def _move_files(self, task: TaskContext, vm: Vm, guest: Guest | None, pool: str) -> None:
        """Move what belongs to no disk, so that the VM no longer needs its former pool."""
        task.progress(f"moving the other files of {vm.name}")
        await self._restores.delete_queued_files(vm)
        qemu = guest.process.started if guest else None
        step = SettleFiles(id=vm.id, old=vm.pool, new=pool, move=new_id(), qemu=qemu)
        await task.record_undo(step)
        await disk_move.copy_idle_files(self._pools, vm, pool)
        moved, guest = _with_home(pool, vm), guest if registry.state_files(vm) else None
        async with (
            self._pools.working_copies.lock(vm.id),
            overlays.paused(guest) if guest else contextlib.nullcontext(),
        ):
            state = await state_files.read_all(self._pools, vm, {})
            await state_files.write_all(self._pools, moved, state)
            if guest is not None:
                await disk_move.open_state_files(
                    self._hypervisor, self._pools, guest, moved, step.move
                )
            await self._inventory.modify(vm.id, partial(_with_home, pool))
            await self._settle_files(step)

    async def _settle_files(self, step: SettleFiles) -> None:
        if (vm := self._inventory.vms.get(step.id)) is None:
            return
        if (guest := await self._same_guest(vm.id, step.qemu)) is not None:
            if vm.pool == step.new:
                await disk_move.open_state_files(
                    self._hypervisor, self._pools, guest, vm, step.move
                )
                await disk_move.switch_state_files(guest, vm, step.move)
                for disk in _with_home_drives(vm.pool, await self._hypervisor.hardware(vm)).disks:
                    await self._hypervisor.record_drive(vm, disk.id, disk)
            await overlays.recover_guest(guest)
            await block_nodes.close_unused_files(guest)
        await self._delete_spare_files(vm, step.old if vm.pool == step.new else step.new)

    async def _delete_spare_files(self, vm: Vm, pool: str) -> None:
        """Delete the copies in *pool* of the files that *vm* has in its own pool."""
        # Release 3012f1f5 began moves between twins, and may have left their rollback.
        if await self._pools.twins(pool, [vm.pool]):
            return
        unused = driver_for(self._pools, pool)
        names = [file.file for file in registry.state_files(vm)]
        names += [name for one in vm.snapshots for name in one.saved_files()]
        seeds = [disk.file for disk in vm.disks if disk.kind == "seed"]
        seedless = {one.name for one in self._pools.all() if not one.capabilities.on_file_system}
        for name in seeds + names:
            spare, kept = Volume(pool, name), Volume(vm.pool, name)
            is_rewritten = name in seeds and vm.pool in seedless  # by each start
            if is_rewritten or await is_spare_copy(self._pools, spare, kept):
                await unused.delete(name)
        await unused.delete_records(vm.id)
        await unused.delete_empty_vm_directory(vm.id)


def _in_pool(pool: str, vm: Vm, disk: Disk) -> Disk:
    return disk.model_copy(update={"pool": pool, "file": new_name(vm.id, disk.name), "image": None})


def _has_left_home(vm: Vm) -> bool:
    """Return whether no disk of *vm* is in the pool that has its other files."""
    return all(one.pool != vm.pool for one in registry.writable_disks(vm))


def _with_moved_disk(disk: Disk, vm: Vm) -> Vm:
    # An earlier release's snapshot has no hardware of its own, and so no pools.
    snapshots = (
        one.model_copy(update={"hardware": one.hardware or vm.hardware()}) for one in vm.snapshots
    )
    return with_disk(disk, vm).model_copy(update={"snapshots": tuple(snapshots)})


def _with_home_drives(pool: str, hardware: AnyHardware) -> AnyHardware:
    disks = (
        disk.model_copy(update={"pool": pool}) if disk.kind == "seed" or disk.ejected else disk
        for disk in hardware.disks
    )
    return hardware.model_copy(update={"disks": tuple(disks)})


def _with_home(pool: str, vm: Vm) -> Vm:
    snapshots = (
        one.model_copy(update={"hardware": one.hardware and _with_home_drives(pool, one.hardware)})
        for one in vm.snapshots
    )
    return _with_home_drives(pool, vm).model_copy(
        update={"pool": pool, "snapshots": tuple(snapshots)}
    )
