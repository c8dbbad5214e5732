"""Every operation on disks, with large ones: on a VM that runs and writes, and on a stopped one.

Chance does not get there in a thousand steps. Half of its disks are tiny, and half of its VMs are stopped.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from tests.model.operations.backups import (
    BackUp,
    DeleteBackup,
    ReplaceFromBackup,
    RestoreBackup,
    RestoreLive,
    VerifyBackup,
)
from tests.model.operations.copies import Clone, Export, Import
from tests.model.operations.disks import AddDisk, LimitDisk, MoveDisk, RemoveDisk, Resize
from tests.model.operations.operation import Operation
from tests.model.operations.pools import RepairPools
from tests.model.operations.power import ForceStop, Restart, Start
from tests.model.operations.snapshots import DeleteSnapshot, Restore, Revert, Snapshot
from tests.model.operations.trash import PurgeTrash, RestoreTrash, ReviveVm
from tests.model.operations.vms import Delete, Migrate, MigrateOffline, PlanMigration
from tests.model.steps import Steps

_CHAPTERS = (
    (Snapshot, Snapshot, DeleteSnapshot),
    (Snapshot, Restore, RestoreTrash),
    (Snapshot, Revert),
    (RemoveDisk, AddDisk, PurgeTrash),
    (PlanMigration, Migrate),
    (MigrateOffline,),
    (MoveDisk,),
    (Resize,),
    (LimitDisk,),
    (Clone,),
    (Export, Import),
    (BackUp, BackUp, VerifyBackup, RestoreBackup, RestoreLive, ReplaceFromBackup, DeleteBackup),
    (RepairPools,),
    (Restart,),
)
_INTERRUPTED = (Migrate, MoveDisk, Clone)
"""These are repeated with an interruption, which can be aimed once their time is known."""
_TRIES = 8
"""An operation may be drawn so that it has to be refused, or not at all."""


def _kinds(random: Random) -> Iterator[type[Operation]]:
    yield AddDisk
    for chapter in random.sample(_CHAPTERS, len(_CHAPTERS)):
        yield from chapter
    yield from (Restore, Delete, ReviveVm)


def _succeed(steps: Steps, kind: type[Operation], random: Random) -> None:
    before = steps.counts.done(kind)
    for _ in range(_TRIES):
        steps.operate([kind], random)
        if steps.counts.done(kind) > before:
            return


def _tour_one_vm(steps: Steps, random: Random, last_step: int, running: bool) -> None:
    with steps.touring(random) as name:
        for kind in _kinds(random):
            if steps.done >= last_step:
                return
            if (vm := steps.model.vms.get(name)) and vm.running != running:
                _succeed(steps, Start if running else ForceStop, random)
            if kind in (Clone, Import, RestoreBackup, RestoreLive):
                steps.make_room()
            _succeed(steps, kind, random)
            if kind in _INTERRUPTED:
                steps.make_room()
                steps.operate([kind], random, random.choice(["cancel", "cancel", "kill node"]))


def large_tour(steps: Steps, random: Random, last_step: int) -> None:
    """From an empty cluster to an empty cluster."""
    for running in True, False:
        if steps.done < last_step:
            _tour_one_vm(steps, random, last_step, running)
            steps.empty_cluster()
