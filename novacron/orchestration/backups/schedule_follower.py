"""Keeps the VMs that a schedule names current, when one of this node's is renamed or restored."""

from __future__ import annotations

from functools import partial
from typing import Final

from novacron.cluster.state.errors import StateError
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import Schedule, may_cover
from novacron.orchestration.backups.schedule_index import collection_of
from novacron.orchestration.frame.controller import WHOLE, Controller
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_history.census import take_census
from novacron.orchestration.nodes.vm_history.core import Census
from novacron.vm.spec import Vm

RESYNC_SECONDS: Final = 60.0
"""The original may be deleted or forgotten on another node, after the restore."""


class ScheduleFollower:
    def __init__(
        self, library: BackupLibrary, inventory: Inventory, neighbours: Neighbours
    ) -> None:
        self._library = library
        self._inventory = inventory
        self._neighbours = neighbours
        self.controller = Controller(
            "update the VMs of backup schedules",
            self._reconcile,
            resync=RESYNC_SECONDS,
            after=library.cluster.wait_synchronized,
            expected=(StateError,),
        )
        inventory.observers.append(self._note_change)

    def _note_change(self, before: Vm | None, after: Vm | None) -> None:
        if before is None or after is None or before.name != after.name:
            self.controller.enqueue(WHOLE)

    async def _reconcile(self, key: str) -> None:
        cluster = self._library.cluster
        if not (naming := [one for one in self._library.schedules.values() if one.vms]):
            return
        # Nearly always, this node's VMs alone show that there is nothing to ask the others.
        local = take_census(cluster, self._neighbours.own, self._inventory.vms, records={})
        if not (outdated := [one for one in naming if self._followed(local, one) != one]):
            return
        collections = await cluster.start()
        await cluster.refresh()
        await self._neighbours.query_all()
        # With the catalog's VMs that no node has listed: one may have migrated between two responses.
        census = self._library.census()
        for one in outdated:
            await collections.update(collection_of(one), one.name, partial(self._followed, census))

    def _followed(self, census: Census, schedule: Schedule | None) -> Schedule | None:
        if schedule is None or not schedule.vms:
            return schedule
        vms = census.follow(schedule.vms, node=self._neighbours.own.id)
        if schedule.by_members:
            # Its members must not learn what becomes of a VM in another project.
            vms = {id: name for id, name in vms.items() if may_cover(schedule.name, name)}
        return schedule.model_copy(update={"vms": vms})
