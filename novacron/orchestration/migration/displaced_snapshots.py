"""Predicts the offer of a VM once a migration has deleted the snapshots that it displaces."""

from __future__ import annotations

from novacron.orchestration.host.claim_rules import Use, Verdict, snapshots_met
from novacron.orchestration.migration.offer import Offer
from novacron.vm.storage.disk_survey import merged_bytes
from novacron.vm.storage.pools import Pools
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
        lowest = merged[-1]
        del above[disk.id]
        if lowest.below:
            above[disk.id] = lowest.below
        elif lowest.image:
            stands_on[disk.id] = lowest.image
        used_bytes[disk.id] = await merged_bytes(pools, disk, [file.file for file in merged])
    changes = {"above": above, "stands_on": stands_on, "used_bytes": used_bytes}
    return offer.model_copy(update={"machine": vm, "files": tuple(files.values()), **changes})
