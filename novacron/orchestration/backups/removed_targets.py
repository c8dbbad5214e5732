"""Deletes the RBD snapshots that marked the backups to a target that was removed.

Each keeps every block that the guest overwrites later. A dirty bitmap in a file costs next to
nothing, so it is left to the VM's next backup.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from novacron.orchestration.backups.records import TARGETS
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.watches import watch_events, watch_signal
from novacron.orchestration.host import Host
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import TaskArguments, check_done
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.units import VmId
from novacron.vm.backups.writer import bitmap_name
from novacron.vm.spec import Vm
from novacron.vm.storage.bitmaps import BACKUP_PREFIX
from novacron.vm.storage.driver import PoolDriver
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.volumes import volumes_of

BUSY_RETRY_SECONDS: Final = 2.0


class ReleaseBitmapsTask(TaskArguments):
    KIND = "backup.release"
    TRAITS = Traits(
        title="Ending change tracking for backups of {}",
        report="plain",
        resource=Resource("vm", id_at="id", makes=None),
        visible_to="project except default",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=False,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    id: VmId


class RemovedTargets:
    def __init__(self, host: Host, cluster: ClusterRecords) -> None:
        self._cluster = cluster
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self.controller = Controller(
            "delete the RBD snapshots of removed backup targets",
            self._reconcile,
            keys=lambda: host.inventory.vms,
            watches=[
                cluster.watch(TARGETS, lambda name: host.inventory.vms),
                # A VM can arrive from the trash, or from a node that missed the removal.
                watch_events(host.events, "vm"),
                watch_signal(host.pools.wait_changed),
            ],
            after=cluster.wait_synchronized,
            expected=(PoolUnavailableError,),
        )
        host.tasks.register(ReleaseBitmapsTask, self._release)

    async def _reconcile(self, id: VmId) -> float | None:
        if (vm := self._inventory.vms.get(id)) is None or not self._drivers(vm):
            return None
        if self._tasks.busy(id) or _is_in_use(vm):
            return BUSY_RETRY_SECONDS
        if await self._unneeded_bitmaps(vm, self._cluster.view(TARGETS)):
            task = await self._tasks.enqueue(ReleaseBitmapsTask(id=id), vm.name, holds=[id])
            check_done(await self._tasks.wait_ended(task.id))
            return BUSY_RETRY_SECONDS
        return None

    async def _release(self, task: TaskContext, arguments: ReleaseBitmapsTask) -> None:
        # Not the view, which may lack a target that was just added.
        targets = await (await self._cluster.start()).read_all(TARGETS)
        vm = self._inventory.vms.get(arguments.id)
        if vm is not None and not _is_in_use(vm):
            for driver, volume, bitmap in await self._unneeded_bitmaps(vm, targets):
                await driver.remove_bitmap(volume, bitmap)
        await task.commit()

    def _drivers(self, vm: Vm) -> list[PoolDriver]:
        names = {one.pool for one in volumes_of(vm)}
        present = (one for one in names if not self._pools.absence_error([one]))
        drivers = (driver_for(self._pools, one) for one in present)
        return [one for one in drivers if one.capabilities.bitmaps_keep_blocks]

    async def _unneeded_bitmaps(
        self, vm: Vm, targets: Iterable[str]
    ) -> list[tuple[PoolDriver, str, str]]:
        """Search the volumes of the VM's snapshots too: a restore or a move leaves them behind."""
        needed = tuple(map(bitmap_name, targets))
        return [
            (driver, volume, bitmap)
            for driver in self._drivers(vm)
            for volume, bitmaps in (await driver.list_vm_bitmaps(vm.id)).items()
            for bitmap in sorted(bitmaps)
            if bitmap.startswith(BACKUP_PREFIX) and not bitmap.startswith(needed)
        ]


def _is_in_use(vm: Vm) -> bool:
    """Return whether a backup may be reading the changes, or another node may have the VM."""
    return vm.is_migrating or any(one.temporary for one in vm.snapshots)
