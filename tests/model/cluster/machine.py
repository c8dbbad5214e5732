"""The Hypothesis state machine, which chooses the faults."""

from __future__ import annotations

from random import Random

from hypothesis.stateful import rule

from tests.model.cluster.steps import Steps
from tests.model.examples import RANDOM, StepMachine


class FaultMachine(StepMachine):
    """One rule: Hypothesis switches some rules off for a whole example, which here lasts half an hour."""

    @rule(random=RANDOM)
    def fault(self, random: Random) -> None:
        self._take(Steps.take_any, random)
