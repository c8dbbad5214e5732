"""Keeps this node's shared LVM pools equal to the cluster's, as far as its host sees their groups."""

from __future__ import annotations

import contextlib
import logging
import os
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.host import Host
from novacron.orchestration.storage.lvm.records import LVM_POOLS, LvmPool
from novacron.pacing.retry import backoff_delay
from novacron.record import Record
from novacron.vm.storage.lvm.group import OWNER_LABEL
from novacron.vm.storage.lvm.saved_pools import LvmSettings, SavedLvmPools
from novacron.vm.storage.lvm.service.messages import GroupAbsentError
from novacron.vm.storage.pools import pools_of

if TYPE_CHECKING:
    from novacron.orchestration.storage.lvm.fencing import SanFencing

log = logging.getLogger("novacron.vm")

RETRY_SECONDS: Final = 15.0
MAX_PAUSE_SECONDS: Final = 3600.0
"""A search starts the root service, and reads every disk. A host without the SAN does that rarely."""
BLOCK_DEVICES: Final = "/sys/block"


class _VainSearch(Record):
    """It is repeated after a pause that doubles, or once the pool or the host's devices change."""

    wanted: LvmSettings
    devices: frozenset[str]
    why: str
    due: float
    tries: int


def _block_devices() -> frozenset[str]:
    with contextlib.suppress(OSError):
        return frozenset(os.listdir(BLOCK_DEVICES))
    return frozenset()


class Adoption:
    def __init__(
        self, host: Host, cluster: ClusterRecords, saved: SavedLvmPools, fencing: SanFencing
    ) -> None:
        self._host = host
        self._cluster = cluster
        self._saved = saved
        self._fencing = fencing
        self.unseen: dict[str, str] = {}
        """Why this host does not see a pool's group, by name. A host need not be on the SAN."""
        self.conflicts: dict[str, str] = {}
        """Why this node cannot use a pool of the cluster for another reason, by name."""
        self._searches: dict[str, _VainSearch] = {}
        self.controller = Controller(
            "follow the LVM pools of the cluster",
            self._reconcile,
            keys=lambda: {*cluster.view(LVM_POOLS), *saved.settings, *self.unseen, *self.conflicts},
            watches=[cluster.watch(LVM_POOLS)],
            after=cluster.wait_started,
            workers=UNLIMITED,
        )

    def search_again(self) -> None:
        """Look for the groups that this host has not seen, without waiting for the pause."""
        self._searches = {}  # A search that is under way stores its result in the former one.
        self.controller.enqueue_all()

    async def why_unseen_now(self, name: str) -> str:
        """Look for a pool's group at once. If the host sees it, the node then adds the pool."""
        record = self._cluster.view(LVM_POOLS).get(name)
        if record is None or record.settings is None:
            return "it was just removed"
        if not (why := await self._why_unseen(record.settings)):
            self.search_again()
        return why

    def running_vms(self, name: str) -> list[str]:
        """Return the names of this node's VMs in a pool that run, or may start by themselves."""
        inventory, power = self._host.inventory, self._host.power
        return sorted(
            vm.name
            for vm in inventory.vms.values()
            if (power.state(vm.id).has_qemu or vm.wanted == "running")
            and name in pools_of(vm, inventory.images)
        )

    async def forget(self, name: str) -> None:
        """Remove a pool from this node. Guests that still run in it keep their access."""
        if (group := self._saved.groups.get(name)) is None:
            return
        if not self.running_vms(name):
            try:
                await group.release()
            except NovaCronError as exc:
                log.warning("cannot release the volumes of the removed pool %s: %s", name, exc)
            await self._fencing.release(name)
        await self._saved.save(name, None)

    async def _reconcile(self, name: str) -> float | None:
        """Adopt the cluster's record of a pool, or publish this node's if the cluster has lost it."""
        record, own = self._cluster.view(LVM_POOLS).get(name), self._saved.settings.get(name)
        wanted = record.settings if record else None
        if own is not None and own.is_shared:
            if record is None:
                self._cluster.publish(LVM_POOLS, name, lambda now: now or LvmPool(settings=own))
            elif wanted is None or not own.is_same_pool(wanted):
                await self.forget(name)
        conflict = self._conflict(name, wanted) if wanted else ""
        unseen = ""
        if wanted and not conflict and name not in self._saved.groups:
            unseen = await self._search_if_due(name, wanted)
            if self._cluster.view(LVM_POOLS).get(name) != record or self._conflict(name, wanted):
                return 0.0
        if not unseen:
            self._searches.pop(name, None)
        if conflict and conflict != self.conflicts.get(name):
            log.warning("%s", conflict)
        for reasons, reason in ((self.conflicts, conflict), (self.unseen, unseen)):
            reasons.pop(name, None)
            reasons.update({name: reason} if reason else {})
        if conflict or unseen:
            return RETRY_SECONDS
        if wanted:
            await self._saved.save(name, wanted)
        return None

    def _conflict(self, name: str, wanted: LvmSettings) -> str:
        saved = self._saved
        own = saved.settings.get(name)
        if not saved.owners.is_cluster(wanted.owner):
            why = "its volume group belongs to another cluster; run `novacron pool add` with --take-over"
        elif saved.is_other_pool(name) or (own is not None and not own.is_same_pool(wanted)):
            why = "a pool of this node has the same name"
        elif (other := saved.name_of(wanted.uuid)) not in ("", name):
            why = f"its volume group is still this node's pool {other}"
        else:
            return ""
        return f"this node cannot use the cluster's pool {name}: {why}"

    async def _search_if_due(self, name: str, wanted: LvmSettings) -> str:
        """Return why this host does not see the group, as of the last search."""
        devices, tries = await trio.to_thread.run_sync(_block_devices), 1
        searches = self._searches
        last = searches.get(name)
        if last is not None and (last.wanted, last.devices) == (wanted, devices):
            if trio.current_time() < last.due:
                return last.why
            tries = last.tries + 1
        why = await self._why_unseen(wanted)
        due = trio.current_time() + backoff_delay(tries, RETRY_SECONDS, MAX_PAUSE_SECONDS)
        searches[name] = _VainSearch(wanted, devices, why, due, tries)
        return why

    async def _why_unseen(self, wanted: LvmSettings) -> str:
        try:
            state = await self._saved.client.state(wanted.uuid)
        except GroupAbsentError:
            return "no device of this host has its volume group"
        except NovaCronError as exc:
            return exc.why or exc.what
        if state.labels.get(OWNER_LABEL) != wanted.owner:
            return "its volume group has another owner"
        return ""
