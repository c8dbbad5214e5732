"""Predicts the offer of a VM once a migration has deleted the snapshots that it displaces."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from novacron.orchestration.host.claim_rules import Use, Verdict, snapshots_met
from novacron.orchestration.migration.offer import Offer
from novacron.vm.spec import Disk
from novacron.vm.storage import qcow2
from novacron.vm.storage.files import translate_pool_os_errors
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.transfer import SnapshotFile
from novacron.vm.storage.volumes import Volume, volumes_of


async def after_displacement(pools: Pools, offer: Offer, use: Use) -> Offer:
    """Return *offer* as if the snapshots that *use* displaces were merged into the disks.

    It changes only a dry run's offer: the migration's task deletes them before it builds its own.
    """
    displaced = snapshots_met(use, offer.machine, Verdict.DISPLACES)
    if not displaced:
        return offer
    kept = tuple(snapshot for snapshot in offer.machine.snapshots if snapshot.name not in displaced)
    vm = offer.machine.model_copy(update={"snapshots": kept})
    files = {Volume(file.pool, file.file): file for file in offer.files}
    needed = volumes_of(vm)
    above, stands_on, used_bytes = dict(offer.above), dict(offer.stands_on), dict(offer.used_bytes)
    for disk in vm.disks:
        merged, volume = [], Volume(disk.pool, above.get(disk.id, ""))
        while volume in files and volume not in needed:
            if any(Volume(file.pool, file.below) == volume for file in files.values()):
                break  # It backs another snapshot too.
            merged.append(files.pop(volume))
            volume = Volume(disk.pool, merged[-1].below)
        if not merged:
            continue
        lowest, pool = merged[-1], pools.get(disk.pool)
        del above[disk.id]
        if lowest.below:
            above[disk.id] = lowest.below
        elif lowest.image:
            stands_on[disk.id] = lowest.image
        if pool.capabilities.qcow2_files:
            used_bytes[disk.id] = offer.bytes_of(lowest) + await _growth_bytes(pool, disk, merged)
    changes = {"above": above, "stands_on": stands_on, "used_bytes": used_bytes}
    return offer.model_copy(update={"machine": vm, "files": tuple(files.values()), **changes})


async def _growth_bytes(pool: Pool, disk: Disk, merged: Sequence[SnapshotFile]) -> int:
    """Return what the overlays add to the last of *merged*. Overwritten blocks add nothing."""
    *overlays, lowest = map(pool.path_of, (disk.file, *(file.file for file in merged)))

    def measure() -> int:
        return sum(qcow2.growth_bytes(overlay, lowest, overwrite=False) for overlay in overlays)

    with translate_pool_os_errors(pool):
        return await trio.to_thread.run_sync(measure, abandon_on_cancel=True)
