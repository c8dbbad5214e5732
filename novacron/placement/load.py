"""Predicts the CPU load of a VM from its own history, and adds loads up to a host's.

The predictor is a moving mean and variance of five-minute averages. All amounts are in CPUs.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from novacron.record import Record

WINDOW_SECONDS: Final = 300.0
"""Samples are averaged over this time, so that the variance does not depend on their interval."""
JITTER_SECONDS: Final = 5.0
MEAN_SECONDS: Final = 2 * 3600.0
VARIANCE_SECONDS: Final = 12 * 3600.0
"""The ages at which a sample's weight in the mean and in the variance has fallen to 1/e."""
LATEST_WEIGHT: Final = 0.1
"""How far the prediction lies from the mean towards the latest window."""
SHIFT_SECONDS: Final = 1200.0
SHIFT_DEVIATIONS: Final = 1.5
"""A use that stays this far from the mean for so long is no burst: it becomes the mean."""
PEAK_DEVIATIONS: Final = 1.4
"""How far a host's peak load lies above its mean, in standard deviations."""
UNMEASURED_SHARE: Final = 0.5
"""The share of its vCPUs that a VM without a history is assumed to use."""


class Load(Record):
    """The predicted CPU use of a VM or a host in the next minutes."""

    cpus: float
    deviation: float = 0.0
    """The standard deviation of five-minute averages."""
    seconds: float = 0.0
    """The length of the history behind it; 0 for an assumption."""


class Trend(Record):
    """What the predictor remembers of one VM, or of the load of a host that is no VM's.

    ``Trend()`` has no history. Observing stored samples, oldest first, rebuilds a lost one.
    """

    mean: float = 0.0
    variance: float = 0.0
    latest: float = 0.0
    """The average of the last complete window."""
    seconds: float = 0.0
    """The length of the complete windows."""
    open_cpu_seconds: float = 0.0
    open_seconds: float = 0.0
    """The length of the window that is not complete yet."""
    shift_cpu_seconds: float = 0.0
    shift_seconds: float = 0.0
    """The length of the latest windows that all lay far from the mean, on the same side."""

    def observe(self, cpus: float, seconds: float) -> Trend:
        """Return the trend after *seconds* at an average of *cpus*. Ignores an impossible sample."""
        if not (0 <= cpus < math.inf and 0 < seconds < math.inf):
            return self
        mean, variance, latest, closed, used, length, shift_used, shift_length = self
        used, length = used + cpus * seconds, length + seconds
        if length < WINDOW_SECONDS - JITTER_SECONDS:
            return Trend(mean, variance, latest, closed, used, length, shift_used, shift_length)
        average = used / length
        is_far = closed and (average - mean) ** 2 > SHIFT_DEVIATIONS**2 * variance
        if not is_far or (average > mean) != (latest > mean):
            shift_used = shift_length = 0.0
        if is_far:
            shift_used, shift_length = shift_used + used, shift_length + length
        mean, variance = _weigh_in(mean, variance, closed, average, length)
        if shift_length >= SHIFT_SECONDS - JITTER_SECONDS:
            mean, shift_used, shift_length = shift_used / shift_length, 0.0, 0.0
        return Trend(mean, variance, average, closed + length, 0.0, 0.0, shift_used, shift_length)

    def predict(self) -> Load | None:
        """Return the predicted load, or None before the first sample."""
        mean, variance, latest, closed, used, length, _, _ = self
        if length:
            mean, variance = _weigh_in(mean, variance, closed, used / length, length)
            latest += (used / length - latest) * (length / WINDOW_SECONDS if closed else 1.0)
        elif not closed:
            return None
        return Load(mean + LATEST_WEIGHT * (latest - mean), math.sqrt(variance), closed + length)


def _weigh_in(
    mean: float, variance: float, past_seconds: float, cpus: float, seconds: float
) -> tuple[float, float]:
    """Return the mean and the variance with one more window."""
    after = mean + _weight(seconds, past_seconds, MEAN_SECONDS) * (cpus - mean)
    square = max((cpus - mean) * (cpus - after), 0.0)  # As in Welford's algorithm.
    return after, variance + _weight(seconds, past_seconds, VARIANCE_SECONDS) * (square - variance)


def _weight(seconds: float, past_seconds: float, memory_seconds: float) -> float:
    """Return the latest *seconds*' share of the weight of a history, however short that is."""
    return math.expm1(-seconds / memory_seconds) / math.expm1(
        -(past_seconds + seconds) / memory_seconds
    )


def demand(used_cpus: float, pressure: float, most_cpus: float = math.inf) -> float:
    """Return the CPUs that a VM would have used without waiting; this is what to observe.

    A saturated host hides how much its VMs want. *pressure* is the share of the sample's time in
    which a task waited behind the running one (``some`` in ``/proc/pressure/cpu``). *most_cpus* is
    what the VM can use: its vCPUs, or its CPU limit.
    """
    return max(used_cpus, min(used_cpus * (1 + min(pressure, 1.0)), most_cpus))


def assumed_load(vcpus: float) -> Load:
    """Return the load that stands in for that of a VM without a history."""
    return Load(UNMEASURED_SHARE * vcpus, 0.0, 0.0)


def load_without(total: Load, part: Load) -> Load:
    """Return a host's load without that of one VM."""
    variance = max(total.deviation**2 - part.deviation**2, 0.0)
    return Load(max(total.cpus - part.cpus, 0.0), math.sqrt(variance), total.seconds)


def total_load(loads: Iterable[Load]) -> Load:
    """Return a host's load from its parts: each running VM, and the load that is no VM's."""
    cpus = variance = seconds = 0.0
    for mean, deviation, history in loads:
        cpus += mean
        variance += deviation * deviation
        seconds = max(seconds, history)
    return Load(cpus, math.sqrt(variance), seconds)
