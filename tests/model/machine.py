"""The Hypothesis state machine, which chooses the steps."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from hypothesis import HealthCheck, Phase, Verbosity, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    rule,
    run_state_machine_as_test,
)

from tests.model.operations import WEIGHTS
from tests.model.operations.images import DownloadImage, ImportImage
from tests.model.operations.operation import Operation
from tests.model.operations.vms import Create, Delete, Migrate
from tests.model.steps import Steps
from tests.model.stories import stories

RULES_PER_EPISODE = 60
RULES_PER_STORY = 4

Kinds = list[type[Operation]]
RANDOM = st.randoms(use_true_random=True)
KIND = st.sampled_from([kind for kind, weight in WEIGHTS.items() for _ in range(weight)])
_QUEUED = KIND.filter(lambda kind: kind.QUEUES)
_IN_PLACE = _QUEUED.filter(lambda kind: not issubclass(kind, Delete | Migrate))
QUEUE = st.lists(_QUEUED, min_size=2, max_size=4) | _QUEUED.map(lambda kind: [kind] * 3)
INTERRUPTION = st.sampled_from(["cancel", "cancel", "kill qemu", "force stop", "kill node"])


class Ended(BaseException):
    """Passes through Hypothesis, which would replay and shrink an ordinary failure: that takes hours here,
    and a kill never hits the same moment twice."""


class ClusterMachine(RuleBasedStateMachine):
    """Rules draw kinds and a source of randomness, and have no preconditions: what Hypothesis draws must
    not depend on how a race ended."""

    def __init__(self, steps: Steps | None, last_step: int) -> None:
        super().__init__()
        self._steps = steps
        self._last_step = last_step
        self._rules_done = 0

    def _take(self, step: Callable[..., None], *arguments: object) -> None:
        if self._steps is None:
            return
        if self._steps.done >= self._last_step:
            raise Ended
        try:
            step(self._steps, *arguments)
        except Exception as exc:
            raise Ended from exc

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
            [Steps.kill_node, Steps.kill_qemu, Steps.change_space, Steps.change_mount]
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
        self._take(Steps.outage, change, phases, random)


def run_episode(steps: Steps, episode_seed: int, last_step: int) -> None:
    """One example of the state machine, from an empty cluster to an empty cluster."""
    # Hypothesis begins with its simplest example, which is the same for every seed: that one is skipped.
    examples = iter([None, steps])

    @seed(episode_seed)
    def machine() -> ClusterMachine:
        return ClusterMachine(next(examples, None), last_step)

    chosen = settings(
        max_examples=2,
        stateful_step_count=RULES_PER_EPISODE,
        phases=[Phase.generate],
        deadline=None,
        database=None,
        derandomize=False,
        verbosity=Verbosity.quiet,
        suppress_health_check=list(HealthCheck),
    )
    try:
        run_state_machine_as_test(machine, settings=chosen)
    except Ended as ended:
        if ended.__cause__ is not None:
            raise ended.__cause__ from None
    steps.empty_cluster()
