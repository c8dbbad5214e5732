"""Sequences that chance rarely makes: an operation that succeeds, or can lose data, only after certain others."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from random import Random

from tests.model.operations import WEIGHTS
from tests.model.operations.backups import (
    BackUp,
    DeleteBackup,
    ReplaceFromBackup,
    RestoreBackup,
    RestoreLive,
    VerifyBackup,
)
from tests.model.operations.copies import Clone, Export, Import
from tests.model.operations.disks import AddDisk, LimitDisk, MoveDisk, Resize
from tests.model.operations.growth import Grow, SetMaxima
from tests.model.operations.power import Pause, Restart, Resume, Start
from tests.model.operations.snapshots import DeleteSnapshot, MemorySnapshot, Restore, Snapshot
from tests.model.operations.trash import PurgeDeleted, ReviveVm
from tests.model.operations.vms import Create, Delete, Migrate
from tests.model.steps import Steps


def _interrupted_moves(steps: Steps, random: Random) -> None:
    """The first one shows how long a move takes, so that the interruptions hit the others."""
    for interruption in "", "cancel", "kill node", "kill qemu":
        steps.operate([MoveDisk], random, interruption)


def _interrupted_restores(steps: Steps, random: Random) -> None:
    steps.story([[AddDisk], [BackUp]], random)
    for interruption in "", "kill node", "cancel":
        steps.make_room()
        steps.operate([RestoreLive], random, interruption)


def _full_target(steps: Steps, random: Random) -> None:
    """It still restores and deletes, and a backup that failed there spoils no later one."""
    if steps.model.target_is_full:
        steps.change_target_space(random)
    restore = random.choice([RestoreBackup, RestoreLive, ReplaceFromBackup, VerifyBackup])
    before, during = [[BackUp], [BackUp]], [[BackUp], Steps.make_room, [restore], [DeleteBackup]]
    change = partial(Steps.change_target_space, random=random)
    steps.story([*before, change, *during, change, [BackUp]], random)


def _growth_story(steps: Steps, random: Random) -> None:
    """A snapshot of a grown VM returns after more growth, a migration and a restart."""
    grow = [[SetMaxima], [Restart], [Grow], [MemorySnapshot], [Migrate], [Grow], [Migrate]]
    interruption = random.choice(["cancel", "kill node", "kill qemu"])
    interrupted = partial(Steps.operate, kinds=[Grow], random=random, interruption=interruption)
    steps.story([*grow, [Restart], [Restore], interrupted, [Migrate]], random)


def growth_tour(steps: Steps, random: Random) -> None:
    """A whole episode with every way to copy a grown VM."""
    steps.operate([Create], random)
    _growth_story(steps, random)
    copies = [[BackUp], [Export], [Clone], [Import], [RestoreBackup], [ReplaceFromBackup]]
    steps.story([[Restore], *copies], random)
    steps.empty_cluster()


def backup_tour(steps: Steps, random: Random) -> None:
    """A whole episode with every kind of restore, which a short run does not reach by chance."""
    change = partial(Steps.change_target_space, random=random)
    restores = [[RestoreBackup], [RestoreLive], [ReplaceFromBackup]]
    before = [[Start], [AddDisk], [BackUp], [BackUp]]
    steps.operate([Create], random)
    steps.story([*before, *restores, change, [BackUp], [DeleteBackup], change], random)
    steps.empty_cluster()


def stories(random: Random) -> Iterator[Callable[[Steps], None]]:
    """Without end, and each once before any is repeated."""
    pick, story = random.choice, partial(partial, Steps.story, random=random)
    while True:
        anything = [[kind] for kind in random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=2)]
        deletion = pick([[[Restore, Delete]], [[Restore], [Delete], [PurgeDeleted]]])
        # A restore has the most to roll back.
        phases = [[Snapshot], [Restore], [Snapshot, Start, Resize]]
        deck = [
            story(queues=[[Start], [Resize, Resize, Resize]]),
            story(queues=[[Start], [Migrate]], pool=pick(["local", "small"])),
            story(queues=[[Start], [Migrate]], pool="undeclared"),
            story(queues=[[Start], [Snapshot], [Snapshot], [DeleteSnapshot], [DeleteSnapshot]]),
            story(queues=[[Start], [Pause], *anything, [Resume]]),
            story(queues=[[Snapshot], [Restore], *deletion, [ReviveVm]]),
            story(queues=[[BackUp], *anything, [Migrate], [BackUp], [ReplaceFromBackup]]),
            story(queues=[[AddDisk], [MoveDisk], [BackUp], [Delete], [RestoreBackup]]),
            story(queues=[[AddDisk], [BackUp], [BackUp], [Delete], [RestoreLive], [DeleteBackup]]),
            story(queues=[[Export], [Import]]),
            partial(_growth_story, random=random),
            partial(_full_target, random=random),
            partial(_interrupted_restores, random=random),
            story(queues=[[Start], [LimitDisk], [Snapshot], [MoveDisk], *anything, [Restore]]),
            partial(_interrupted_moves, random=random),
            partial(Steps.outage, change=Steps.change_space, phases=phases, random=random),
        ]
        random.shuffle(deck)
        yield from deck
