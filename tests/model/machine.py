"""The Hypothesis state machine, which chooses the steps."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from hypothesis import strategies as st
from hypothesis.stateful import (
    initialize,
    invariant,
    rule,
)

from tests.model.examples import RANDOM, StepMachine, run_example
from tests.model.operations import WEIGHTS
from tests.model.operations.images import DownloadImage, ImportImage
from tests.model.operations.operation import Operation
from tests.model.operations.vms import Create, Delete, Migrate
from tests.model.steps import Steps
from tests.model.stories import stories
from tests.model.tour import large_tour

RULES_PER_STORY = 4
MOST_OUTAGES = 4
"""In an episode. One takes a dozen steps, none of which migrates, exports or backs up, and Hypothesis
may have switched off every other rule."""

Kinds = list[type[Operation]]
KIND = st.sampled_from([kind for kind, weight in WEIGHTS.items() for _ in range(weight)])
_QUEUED = KIND.filter(lambda kind: kind.QUEUES)
_IN_PLACE = _QUEUED.filter(lambda kind: not issubclass(kind, Delete | Migrate))
QUEUE = st.lists(_QUEUED, min_size=2, max_size=4) | _QUEUED.map(lambda kind: [kind] * 3)
INTERRUPTION = st.sampled_from(["cancel", "cancel", "kill qemu", "force stop", "kill node"])


class VmMachine(StepMachine):
    _rules_done = 0
    _outages = 0

    @initialize(random=RANDOM)
    def populate(self, random: Random) -> None:
        for kind in (ImportImage, DownloadImage, Create, Create):
            self._take(Steps.operate, [kind], random)
        self._stories = stories(random)

    @invariant()
    def story(self) -> None:
        """Not a rule, because Hypothesis switches some rules off for a whole episode."""
        if self._rules_done % RULES_PER_STORY == 0:
            self._take(next(self._stories))
        self._rules_done += 1

    @rule(kinds=st.lists(KIND, min_size=3, max_size=3), random=RANDOM)
    def one_by_one(self, kinds: Kinds, random: Random) -> None:
        for kind in kinds:
            self._take(Steps.operate, [kind], random)

    @rule(kinds=QUEUE, random=RANDOM)
    def queue(self, kinds: Kinds, random: Random) -> None:
        self._take(Steps.operate, kinds, random)

    @rule(kinds=KIND.map(lambda kind: [kind]) | QUEUE, interruption=INTERRUPTION, random=RANDOM)
    def interrupt(self, kinds: Kinds, interruption: str, random: Random) -> None:
        self._take(Steps.operate, kinds, random, interruption)

    @rule(
        trouble=st.sampled_from(
            [
                Steps.kill_node,
                Steps.kill_qemu,
                Steps.change_space,
                Steps.change_mount,
                Steps.change_target_space,
            ]
        ),
        kind=KIND,
        random=RANDOM,
    )
    def trouble(self, trouble: Callable[..., None], kind: type[Operation], random: Random) -> None:
        self._take(trouble, random)
        self._take(Steps.operate, [kind], random)

    @rule(
        change=st.sampled_from([Steps.change_space, Steps.change_space, Steps.change_mount]),
        phases=st.tuples(*[st.lists(_IN_PLACE, min_size=3, max_size=3)] * 3),
        random=RANDOM,
    )
    def outage(self, change: Callable[..., None], phases: list[Kinds], random: Random) -> None:
        self._outages += 1
        if self._outages <= MOST_OUTAGES:
            self._take(Steps.outage, change, phases, random)


def run_episode(steps: Steps, episode_seed: int, last_step: int) -> None:
    """One example of the state machine and a tour of large disks, each ending in an empty cluster."""
    run_example(VmMachine, steps, episode_seed, last_step)
    steps.empty_cluster()
    large_tour(steps, Random(episode_seed), last_step)
