"""Lets a restore that discards a VM's state use that state's space, in a pool that has no other.

The restore first puts the VM on small overlays, which it can still roll back. Once it has recorded
:class:`FinishReuse` it only goes forward: each overlay moves onto the volume that it replaces. The
VM's record names a valid overlay of the snapshot throughout.
"""

from __future__ import annotations

from collections.abc import Sequence

from novacron.files.stored import Stored
from novacron.orchestration.host import Host
from novacron.orchestration.vms.overlays import Overlays
from novacron.tasks.record import UndoStep
from novacron.units import VmId
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmCapacityError, VmUnavailableError
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import allocation, volumes
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.reuse import ReusesVolumes


class Reuse(Stored):
    """A discarded volume, whose space the restored disk gets."""

    pool: str
    old: str
    backing: str
    """That of *old*. Nothing else may lead to it once *old* is gone."""
    retired: str
    """The name of *old* while it is overwritten, so that nothing can return to it."""
    overlay: str = ""


class FinishReuse(UndoStep):
    """Completes a restore that can no longer be rolled back."""

    KIND = "finish_reuse"
    id: VmId
    reuses: tuple[Reuse, ...]
    gone: tuple[tuple[str, str], ...]
    files: tuple[str, ...]
    """With *gone*, the arguments of the restore's clean-up."""


class VolumeReuse:
    def __init__(self, host: Host, overlays: Overlays) -> None:
        self._pools = host.pools
        self._overlays = overlays

    def _driver(self, pool: str) -> ReusesVolumes:
        driver = driver_for(self._pools, pool).reuse()
        assert driver is not None
        return driver

    async def plan(self, vm: Vm, disks: Sequence[Disk], what: str) -> dict[str, Reuse]:
        """Return, by id, those of a snapshot's *disks* that need the space of a volume of *vm*.

        Raises VmCapacityError (for *what*) if a pool lacks room even so.
        """
        reuses: dict[str, Reuse] = {}
        for pool in sorted(allocation.by_pool(self._pools, disks)):
            in_pool = [
                one for one in allocation.thick_disks(self._pools, disks) if one.pool == pool
            ]
            try:
                await allocation.require_room(self._pools, in_pool, what)
            except VmCapacityError:
                if not (found := await self._find_volumes(vm, pool, in_pool)):
                    raise
                await self._require_room(pool, in_pool, found, what)
                reuses |= found
        return reuses

    async def _find_volumes(self, vm: Vm, pool: str, disks: Sequence[Disk]) -> dict[str, Reuse]:
        """Pair *disks* with the active volumes of the same disks, if nothing else needs those."""
        driver = driver_for(self._pools, pool)
        if driver.reuse() is None:
            return {}
        tree = await driver.list_vm_volumes(vm.id)
        kept = {*tree.values(), *(name for one in vm.snapshots for name in one.disks.values())}
        spare = [
            one for one in writable_disks(vm) if one.pool == pool and one.file in tree.keys() - kept
        ]
        found = {}
        for disk in disks:
            # A disk from a backup has a new id.
            same = (one for one in spare if disk.id == one.id or disk.name == one.name)
            if (old := next(same, None)) is not None:
                spare.remove(old)
                retired = volumes.new_name(vm.id, old.name)
                found[disk.id] = Reuse(
                    pool=pool, old=old.file, backing=tree[old.file], retired=retired
                )
        return found

    async def _require_room(
        self, name: str, disks: Sequence[Disk], reuses: dict[str, Reuse], what: str
    ) -> None:
        pool, driver = self._pools.get(name), self._driver(name)
        costs = [
            await driver.cost_of_reuse(reuses[disk.id].old, disk.size_bytes)
            for disk in disks
            if disk.id in reuses
        ]
        others = allocation.by_pool(self._pools, (one for one in disks if one.id not in reuses))
        lasting_bytes = others[name] + sum(cost.growth_bytes for cost in costs)
        # The small overlays may use the pool's reserve, as they give it back.
        peak_bytes = lasting_bytes + sum(cost.small_bytes for cost in costs)
        if peak_bytes > (await self._pools.space(pool)).free_bytes:
            await self._pools.require_space(pool, peak_bytes, what, staged=False)
        elif lasting_bytes:
            await self._pools.require_space(pool, lasting_bytes, what, staged=False)

    async def create_overlays(
        self, disks: Sequence[Disk], overlays: Sequence[Disk], planned: dict[str, Reuse]
    ) -> tuple[Reuse, ...]:
        """Like ``Overlays.create``, but the *planned* disks get small ones. Destroys nothing."""
        await self._overlays.create(
            [one for one in disks if one.id not in planned],
            [one for one in overlays if one.id not in planned],
        )
        reuses = []
        for disk, overlay in zip(disks, overlays, strict=True):
            if (reuse := planned.get(disk.id)) is not None:
                driver = self._driver(reuse.pool)
                await driver.create_small_overlay(overlay.file, disk.file, reuse.old)
                reuses.append(reuse.model_copy(update={"overlay": overlay.file}))
        return tuple(reuses)

    async def check(self, vm: Vm, reuses: Sequence[Reuse]) -> None:
        """Raise VmError if a QEMU or a takeover may still use the old volumes of the restored *vm*."""
        await self._overlays.fence.check_volumes_ours(vm)
        for reuse in reuses:
            await self._driver(reuse.pool).require_idle(reuse.old, f"restore {vm.name}")
        if self._pools.get(vm.pool).shared:
            # The inventory tolerates a failure to write it.
            records = (await driver_for(self._pools, vm.pool).read_records(vm.id)).values()
            if records and not any(reuses[0].overlay.encode() in one for one in records):
                raise VmUnavailableError(
                    f"cannot restore {vm.name}",
                    why=f"its record in pool {vm.pool} was not updated, so another node would "
                    "look for the discarded disks",
                    remedy="run `novacron doctor`, and try again",
                )

    async def move(self, reuses: Sequence[Reuse]) -> None:
        """Destroy the old volumes, and give their space to the overlays. The same call resumes."""
        for reuse in reuses:
            await driver_for(self._pools, reuse.pool).rename_file(reuse.old, reuse.retired)
            await self._driver(reuse.pool).move_overlay(reuse.overlay, reuse.retired)
