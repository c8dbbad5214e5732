"""Runs one example of a Hypothesis state machine against real processes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from hypothesis import HealthCheck, Phase, Verbosity, seed, settings
from hypothesis import strategies as st
from hypothesis.internal.conjecture import providers
from hypothesis.stateful import RuleBasedStateMachine, run_state_machine_as_test

RULES_PER_EXAMPLE = 60
RANDOM = st.randoms(use_true_random=True)


class Ended(BaseException):
    """Passes through Hypothesis, which would replay and shrink an ordinary failure: that takes hours here,
    and a kill never hits the same moment twice."""


class StepMachine(RuleBasedStateMachine):
    """Rules draw kinds and a source of randomness, and have no preconditions: what Hypothesis draws must
    not depend on how a race ended. *steps* counts its steps in ``done``."""

    def __init__(self, steps: Any, last_step: int) -> None:
        super().__init__()
        self._steps = steps
        self._last_step = last_step

    def _take(self, step: Callable[..., None], *arguments: object) -> None:
        if self._steps is None:
            return
        if self._steps.done >= self._last_step:
            raise Ended
        try:
            step(self._steps, *arguments)
        except Exception as exc:
            raise Ended from exc


def run_example(kind: type[StepMachine], steps: Any, example_seed: int, last_step: int) -> None:
    # Hypothesis begins with its simplest example, which is the same for every seed: that one is skipped.
    examples = iter([None, steps])

    @seed(example_seed)
    def machine() -> StepMachine:
        return kind(next(examples, None), last_step)

    chosen = settings(
        max_examples=2,
        stateful_step_count=RULES_PER_EXAMPLE,
        phases=[Phase.generate],
        deadline=None,
        database=None,
        derandomize=False,
        verbosity=Verbosity.quiet,
        suppress_health_check=list(HealthCheck),
    )
    try:
        # As in tests/conftest.py: Hypothesis would parse every imported module for constants.
        with patch.object(providers, "is_local_module_file", lambda path: False):
            run_state_machine_as_test(machine, settings=chosen)
    except Ended as ended:
        if ended.__cause__ is not None:
            raise ended.__cause__ from None
