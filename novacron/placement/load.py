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
MEAN_SECONDS: Final = 2400.0
VARIANCE_SECONDS: Final = 6000.0
"""The ages at which a sample's weight in the mean and in the variance has fallen to 1/e."""
LATEST_WEIGHT: Final = 0.15
"""How far the prediction lies from the mean towards the latest window."""
PEAK_DEVIATIONS: Final = 1.5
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

    def observe(self, cpus: float, seconds: float) -> Trend:
        """Return the trend after *seconds* at an average of *cpus*. Ignores an impossible sample."""
        if not (0 <= cpus < math.inf and 0 < seconds < math.inf):
            return self
        mean, variance, latest, closed, used, length = self
        used, length = used + cpus * seconds, length + seconds
        if length < WINDOW_SECONDS:
            return Trend(mean, variance, latest, closed, used, length)
        latest = used / length
        mean, variance = _weigh_in(mean, variance, closed, latest, length)
        return Trend(mean, variance, latest, closed + length, 0.0, 0.0)

    def predict(self) -> Load | None:
        """Return the predicted load, or None before the first sample."""
        mean, variance, latest, closed, used, length = self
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
    if not past_seconds:
        return cpus, 0.0
    error = cpus - mean
    return (
        mean + _weight(seconds, past_seconds, MEAN_SECONDS) * error,
        variance + _weight(seconds, past_seconds, VARIANCE_SECONDS) * (error * error - variance),
    )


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


def total_load(loads: Iterable[Load]) -> Load:
    """Return a host's load from its parts: each running VM, and the load that is no VM's."""
    cpus = variance = seconds = 0.0
    for mean, deviation, history in loads:
        cpus += mean
        variance += deviation * deviation
        seconds = max(seconds, history)
    return Load(cpus, math.sqrt(variance), seconds)
