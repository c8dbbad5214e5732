"""Measure how often a transfer meets its deadline on a traced link shared with two others.

The node's predictor and allocator run second by second. The link is a fluid model, shared by weight
within the limits they set. The oracle knows the trace and meets every deadline that the whole link
could. The baseline shares the link by weight alone.
"""

from __future__ import annotations

import math
import random
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from bench.pba.model import count_trained_samples
from novacron.dwcp.pba.allocation import Allocator, BandwidthClaim
from novacron.dwcp.pba.forecasts import Prediction
from novacron.dwcp.pba.model import LstmModel
from novacron.dwcp.pba.predictor import BandwidthPredictor
from novacron.dwcp.pba.traces import Trace

WARM_UP_SECONDS = 30
MIN_DEADLINE_SECONDS, MAX_DEADLINE_SECONDS = 20, 120
DEMAND_FRACTION = (0.1, 1.0)
"""Range of transfer sizes, relative to what the link would carry at its warm-up rate."""
WEIGHTS = (16, 4, 1)


class Replay:
    """Three simulated transfers on one link: the first has a deadline, the others never end."""

    def __init__(self, trace: Trace, rng: random.Random) -> None:
        self.seconds = rng.randint(
            MIN_DEADLINE_SECONDS, min(MAX_DEADLINE_SECONDS, len(trace.rates) - WARM_UP_SECONDS)
        )
        first = rng.randint(0, len(trace.rates) - WARM_UP_SECONDS - self.seconds)
        self.rates: list[float] = trace.rates[
            first : first + WARM_UP_SECONDS + self.seconds
        ].tolist()
        self.weights = rng.choices(WEIGHTS, k=3)
        before = sum(self.rates[:WARM_UP_SECONDS]) / WARM_UP_SECONDS
        self.size = self.left = rng.uniform(*DEMAND_FRACTION) * before * self.seconds
        self.capacity = sum(self.rates[WARM_UP_SECONDS:])
        self.carried = self.others = 0.0
        self._allocator = Allocator()

    def step(self, second: int, known: Prediction) -> None:
        """Simulate one second, given the prediction made from the earlier ones."""
        claims = [BandwidthClaim(weight) for weight in self.weights]
        claims[0] = BandwidthClaim(
            self.weights[0], self.left, WARM_UP_SECONDS + self.seconds - second
        )
        limits = self._allocator.limits(
            claims, *known.planning_rates, used=self.rates[second - 1], loaded=True
        )
        if second == WARM_UP_SECONDS:  # a node notices a new transfer within a second
            limits = [0, 0, 0]
        own, *others = _share_by_weight(self.rates[second], self.weights, limits)
        self.left -= own
        self.others += sum(others)
        self.carried += self.rates[second]


def _share_by_weight(rate: float, weights: Sequence[int], limits: Sequence[int]) -> list[float]:
    got = [float(limit or math.inf) for limit in limits]
    weight = sum(weights)
    for index in sorted(range(len(got)), key=lambda index: got[index] / weights[index]):
        got[index] = min(got[index], rate * weights[index] / weight)
        rate, weight = rate - got[index], weight - weights[index]
    return got


def measure_worst_model(
    traces: Sequence[Trace], models: Sequence[LstmModel], learned: Sequence[Mapping[str, Any]]
) -> dict[str, Any] | None:
    """Return the deadline results of the worst of *models*, on samples not used in training."""
    unseen = [
        replace(one, rates=one.rates[count_trained_samples(one.rates, learned) :]) for one in traces
    ]
    replays = min(300, sum(len(one.rates) for one in unseen) // MIN_DEADLINE_SECONDS)
    found = [measure(unseen, model, seed=n, replays=replays) for n, model in enumerate(models)]
    return min(filter(None, found), key=lambda figures: figures["kept"], default=None)


def measure(
    traces: Sequence[Trace], model: LstmModel | None, *, seed: int = 0, replays: int = 300
) -> dict[str, Any] | None:
    """Return the share of deadlines met in random replays, or None if no replay is feasible."""
    rng = random.Random(seed)
    usable = [
        trace for trace in traces if len(trace.rates) >= WARM_UP_SECONDS + MIN_DEADLINE_SECONDS
    ]
    drawn = [Replay(rng.choice(usable), rng) for _ in range(replays if usable else 0)]
    possible = [one for one in drawn if 0 < one.size <= one.capacity]
    if not possible:
        return None
    predictor = BandwidthPredictor(model)
    for second in range(1, WARM_UP_SECONDS + MAX_DEADLINE_SECONDS):
        active = {
            str(n): one
            for n, one in enumerate(possible)
            if one.left > 0 and second < len(one.rates)
        }
        forecasts = predictor.observe({name: one.rates[second - 1] for name, one in active.items()})
        if second >= WARM_UP_SECONDS:
            for name, one in active.items():
                one.step(second, Prediction.from_forecast(forecasts[name]))
    by_weight = [one.size <= one.capacity * one.weights[0] / sum(one.weights) for one in possible]
    return {
        "replays": replays,
        "kept_by_oracle": len(possible),
        "kept": sum(one.left <= 0 for one in possible) / len(possible),
        "kept_by_weight_alone": sum(by_weight) / len(possible),
        "left_to_others": sum(one.others / one.carried for one in possible) / len(possible),
    }
