"""How long machines live: survival curves by kind of machine, asked again as a machine ages.

A curve has a constant hazard within each doubling of age. Machines that still exist count for as long as they have
lived, and a kind of which few were seen leans on the curve of all.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import frexp
from typing import Any

import numpy
from numpy.typing import NDArray

from novacron.record import Record

Array = NDArray[Any]

AGES = numpy.array([0.0, *(300.0 * 2**power for power in range(21))])
"""Seconds at which the hazard may change: five minutes to ten years."""
WIDTHS = numpy.diff(AGES)
SIZES = 5
"""Classes of processors, from 1, and of memory for each processor, from 0.5 GiB; each twice the one before."""
RANKS = (1, 2, 4, 16, 64)
"""Where the classes of the rank begin, but for the first."""
KINDS = SIZES * SIZES * (len(RANKS) + 1)
LEANING = 20.0
"""As how many machines the curve of all counts in that of one kind."""
UNSEEN = 0.1
"""The hazard of a doubling of age that no machine has reached."""


def kind_of(cpus: float, memory_bytes: float, rank: int) -> int:
    """The curve of a machine. *rank*: how many of its series were made just before it."""
    size, memory = (
        min(max(frexp(amount)[1] - 1, 0), SIZES - 1)
        for amount in (cpus, memory_bytes / max(cpus, 1) / 2**29)
    )
    return (size * SIZES + memory) * (len(RANKS) + 1) + sum(rank >= least for least in RANKS)


class Lives(Record):
    """Observed lifetimes of machines: a value of each."""

    kinds: Array
    seconds: Array
    ended: Array
    """False: it lives longer than that."""

    @classmethod
    def of(cls, rows: Sequence[Sequence[float]]) -> Lives:
        kinds, seconds, ended = numpy.array(rows, float).reshape(-1, 3).T
        return cls(kinds.astype(int), seconds.clip(0, AGES[-1]), ended > 0)


class Curves:
    """Args:
    hazards: For each kind, the cumulative hazard within each interval of :data:`AGES`.
    """

    def __init__(self, hazards: Array) -> None:
        self._hazards = hazards
        self._before = hazards.cumsum(axis=1) - hazards

    @classmethod
    def fit(cls, lives: Lives) -> Curves:
        interval, part = _located(lives.seconds)
        ends, last, exposure = numpy.zeros((3, KINDS, len(WIDTHS)))
        for table, amounts in ((ends, lives.ended * 1.0), (last, 1.0), (exposure, part)):
            numpy.add.at(table, (lives.kinds, interval), amounts)
        exposure += last.sum(axis=1, keepdims=True) - last.cumsum(axis=1)
        pooled = (ends.sum(axis=0) + UNSEEN) / (exposure.sum(axis=0) + 1)
        return cls((ends + LEANING * pooled) / (exposure + LEANING))

    @classmethod
    def ageless(cls, lives: Lives) -> Curves:
        """The baseline that curves have to beat: neither kind nor age says anything."""
        rate = (lives.ended.sum() + UNSEEN) / (lives.seconds.sum() + AGES[1])
        return cls(numpy.tile(rate * WIDTHS, (KINDS, 1)))

    @classmethod
    def from_arrays(cls, arrays: Mapping[str, Array]) -> Curves:
        """Raises ValueError: they are no curves."""
        if "hazards" not in arrays or arrays["hazards"].shape != (KINDS, len(WIDTHS)):
            raise ValueError("it has no survival curves of this release")
        return cls(arrays["hazards"].astype(float))

    def arrays(self) -> dict[str, Array]:
        return {"hazards": self._hazards.astype(numpy.float32)}

    def check(self) -> None:
        """A test prediction. Raises ValueError."""
        chances = self.survival(numpy.arange(KINDS), numpy.zeros(KINDS), AGES)
        if not ((self._hazards > 0).all() and numpy.isfinite(chances).all()):
            raise ValueError("its test prediction is no falling curve")

    def survival(self, kinds: Array, ages: Array, ahead: Array) -> Array:
        """For each machine, the chance that it still lives so many seconds *ahead*."""
        kinds, ages = kinds[:, None], ages[:, None].clip(0)
        found: Array = numpy.exp(self._until(kinds, ages) - self._until(kinds, ages + ahead))
        return found

    def loss(self, lives: Lives) -> float:
        """Mean negative log-likelihood: of the interval in which a machine ended, or of its living so long."""
        at = (lives.kinds, _located(lives.seconds)[0])
        ending = self._before[at] - numpy.log(-numpy.expm1(-self._hazards[at]))
        living = self._until(lives.kinds, lives.seconds)
        return float(numpy.where(lives.ended, ending, living).mean())

    def _until(self, kinds: Array, seconds: Array) -> Array:
        interval, part = _located(seconds)
        found: Array = self._before[kinds, interval] + self._hazards[kinds, interval] * part
        return found


def _located(seconds: Array) -> tuple[Array, Array]:
    """The interval of each age, and how much of it has passed."""
    interval = numpy.searchsorted(AGES[1:-1], seconds)
    return interval, (seconds - AGES[interval]) / WIDTHS[interval]


AHEAD = numpy.array([0.0, *(900.0 * 2**power for power in range(8))])
"""Seconds from now at which a host may be empty: now, and a quarter of an hour to 32 hours."""
STEPS = 300
"""The resolution of a probability. Hosts within one step are filled in their order, which keeps the
last ones empty."""
WEIGHTS = STEPS * AHEAD**2 / (AHEAD**2).sum() + (AHEAD == 0)
"""Late moments count most: a host that is empty soon is filled again anyway. One that is empty now
costs a step more than any other."""


class Outlook:
    """When each host will be empty, by the machines that run there now.

    Args:
      kinds, ages, places: Of each machine; its place is the index of its host.
    """

    def __init__(
        self, curves: Curves, hosts: int, kinds: Array, ages: Array, places: Array
    ) -> None:
        self._curves = curves
        self._new = curves.survival(numpy.arange(KINDS), numpy.zeros(KINDS), AHEAD)
        self._empty = numpy.ones((len(AHEAD), hosts))
        for row, living in zip(self._empty, curves.survival(kinds, ages, AHEAD).T, strict=True):
            numpy.multiply.at(row, places, 1 - living)

    def costs(self, kind: int, age: float) -> Array:
        """For each host, the chance in :data:`STEPS` that this machine alone will keep it in use."""
        found: Array = numpy.floor(numpy.dot(self._living(kind, age) * WEIGHTS, self._empty))
        return found

    def put(self, kind: int, age: float, place: int) -> None:
        self._empty[:, place] *= 1 - self._living(kind, age)

    def _living(self, kind: int, age: float) -> Array:
        found: Array = (
            self._curves.survival(numpy.array([kind]), numpy.array([age]), AHEAD)[0]
            if age
            else self._new[kind]
        )
        return found
