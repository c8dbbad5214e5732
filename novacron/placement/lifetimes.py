"""Predicts VM lifetimes from survival curves per kind of VM, conditioned on age.

A curve has a constant hazard within each doubling of age. VMs that still exist are right-censored,
and a rarely seen kind is shrunk towards the pooled curve.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import frexp
from typing import Any

import numpy
from numpy.typing import NDArray

from novacron.record import Record

Array = NDArray[Any]

AGES_SECONDS = numpy.array([0.0, *(300.0 * 2**power for power in range(21))])
"""Ages at which the hazard may change: five minutes to ten years."""
WIDTHS_SECONDS = numpy.diff(AGES_SECONDS)
SIZE_CLASSES = 5
"""Doubling classes of vCPUs (from 1) and of memory per vCPU (from 0.5 GiB)."""
RANKS = (1, 2, 4, 16, 64)
"""Lower bounds of the rank classes after the first."""
KIND_COUNT = SIZE_CLASSES * SIZE_CLASSES * (len(RANKS) + 1)
PRIOR_VMS = 20.0  # weight of the pooled curve in each kind's curve
PRIOR_HAZARD = 0.1  # of an age interval that no VM has reached


def kind_of(cpus: float, memory_bytes: float, rank: int) -> int:
    """Return a VM's survival curve index. *rank* counts the VMs of its series just before it."""
    size, memory = (
        min(max(frexp(amount)[1] - 1, 0), SIZE_CLASSES - 1)
        for amount in (cpus, memory_bytes / max(cpus, 1) / 2**29)
    )
    return (size * SIZE_CLASSES + memory) * (len(RANKS) + 1) + sum(rank >= least for least in RANKS)


class VmLifetimes(Record):
    """Observed VM lifetimes, as parallel arrays."""

    kinds: Array
    seconds: Array
    ended: Array  # False if the VM still exists

    @classmethod
    def from_rows(cls, rows: Sequence[Sequence[float]]) -> VmLifetimes:
        kinds, seconds, ended = numpy.array(rows, float).reshape(-1, 3).T
        return cls(kinds.astype(int), seconds.clip(0, AGES_SECONDS[-1]), ended > 0)


class SurvivalCurves:
    """Survival curves: for each kind of VM, the cumulative hazard in each age interval."""

    def __init__(self, hazards: Array) -> None:
        self._hazards = hazards
        self._before = hazards.cumsum(axis=1) - hazards

    @classmethod
    def fit(cls, lives: VmLifetimes) -> SurvivalCurves:
        """Estimate the survival curves from observed VM lifetimes."""
        interval, part = _locate_ages(lives.seconds)
        ends, last, exposure = numpy.zeros((3, KIND_COUNT, len(WIDTHS_SECONDS)))
        for table, amounts in ((ends, lives.ended * 1.0), (last, 1.0), (exposure, part)):
            numpy.add.at(table, (lives.kinds, interval), amounts)
        exposure += last.sum(axis=1, keepdims=True) - last.cumsum(axis=1)
        pooled = (ends.sum(axis=0) + PRIOR_HAZARD) / (exposure.sum(axis=0) + 1)
        return cls((ends + PRIOR_VMS * pooled) / (exposure + PRIOR_VMS))

    @classmethod
    def ageless(cls, lives: VmLifetimes) -> SurvivalCurves:
        """Fit the baseline: one constant hazard, regardless of kind and age."""
        rate = (lives.ended.sum() + PRIOR_HAZARD) / (lives.seconds.sum() + AGES_SECONDS[1])
        return cls(numpy.tile(rate * WIDTHS_SECONDS, (KIND_COUNT, 1)))

    @classmethod
    def from_arrays(cls, arrays: Mapping[str, Array]) -> SurvivalCurves:
        """Load survival curves from stored arrays. Raises ValueError if they are invalid."""
        if "hazards" not in arrays or arrays["hazards"].shape != (KIND_COUNT, len(WIDTHS_SECONDS)):
            raise ValueError("the model has no survival curves for this release")
        return cls(arrays["hazards"].astype(float))

    def copy_weights(self) -> dict[str, Array]:
        """Return the curves as named arrays for storage."""
        return {"hazards": self._hazards.astype(numpy.float32)}

    def check(self) -> None:
        """Validate the curves with a test prediction. Raises ValueError."""
        chances = self.survival(numpy.arange(KIND_COUNT), numpy.zeros(KIND_COUNT), AGES_SECONDS)
        if not ((self._hazards > 0).all() and numpy.isfinite(chances).all()):
            raise ValueError("the VM lifetime model's test prediction is not a decreasing curve")

    def survival(self, kinds: Array, ages: Array, ahead: Array) -> Array:
        """Return each VM's probability of still existing so many seconds *ahead*."""
        kinds, ages = kinds[:, None], ages[:, None].clip(0)
        found: Array = numpy.exp(
            self._cumulative_hazard(kinds, ages) - self._cumulative_hazard(kinds, ages + ahead)
        )
        return found

    def loss(self, lives: VmLifetimes) -> float:
        """Return the mean negative log-likelihood of the observed lifetimes."""
        at = (lives.kinds, _locate_ages(lives.seconds)[0])
        ending = self._before[at] - numpy.log(-numpy.expm1(-self._hazards[at]))
        living = self._cumulative_hazard(lives.kinds, lives.seconds)
        return float(numpy.where(lives.ended, ending, living).mean())

    def _cumulative_hazard(self, kinds: Array, seconds: Array) -> Array:
        interval, part = _locate_ages(seconds)
        found: Array = self._before[kinds, interval] + self._hazards[kinds, interval] * part
        return found


def _locate_ages(seconds: Array) -> tuple[Array, Array]:
    """Return each age's interval index and the elapsed fraction of that interval."""
    interval = numpy.searchsorted(AGES_SECONDS[1:-1], seconds)
    return interval, (seconds - AGES_SECONDS[interval]) / WIDTHS_SECONDS[interval]


HORIZONS_SECONDS = numpy.array([0.0, *(900.0 * 2**power for power in range(8))])
"""When a host may be empty: now, and in 15 minutes to 32 hours."""
PROBABILITY_STEPS = 300
"""Hosts within one step are filled in order, which keeps the last ones empty."""
WEIGHTS = PROBABILITY_STEPS * HORIZONS_SECONDS**2 / (HORIZONS_SECONDS**2).sum() + (
    HORIZONS_SECONDS == 0
)
"""Late horizons weigh most: a host that empties soon is refilled. Empty hosts cost a step more."""


class HostEmptyForecast:
    """Predicts when each host will be empty, from the kind, age and host index of each VM."""

    def __init__(
        self, curves: SurvivalCurves, hosts: int, kinds: Array, ages: Array, places: Array
    ) -> None:
        self._curves = curves
        self._new = curves.survival(
            numpy.arange(KIND_COUNT), numpy.zeros(KIND_COUNT), HORIZONS_SECONDS
        )
        self._empty = numpy.ones((len(HORIZONS_SECONDS), hosts))
        for row, living in zip(
            self._empty, curves.survival(kinds, ages, HORIZONS_SECONDS).T, strict=True
        ):
            numpy.multiply.at(row, places, 1 - living)

    def costs(self, kind: int, age: float) -> Array:
        """Return each host's probability, in steps, of being kept in use by this VM alone."""
        found: Array = numpy.floor(
            numpy.dot(self._survival_at_horizons(kind, age) * WEIGHTS, self._empty)
        )
        return found

    def add_vm(self, kind: int, age: float, place: int) -> None:
        """Update the forecast for a VM added to the host with index *place*."""
        self._empty[:, place] *= 1 - self._survival_at_horizons(kind, age)

    def _survival_at_horizons(self, kind: int, age: float) -> Array:
        """Return the probability that a VM still exists at each forecast time."""
        found: Array = (
            self._curves.survival(numpy.array([kind]), numpy.array([age]), HORIZONS_SECONDS)[0]
            if age
            else self._new[kind]
        )
        return found
