"""The predictors that need no training: last value, EWMA and an AR(10) that each link fits itself.

All functions take an array of `FIELDS` records, one per link, all zeros for a new link.
"""

from __future__ import annotations

from typing import Any

import numpy
from numpy.typing import NDArray

Array = NDArray[Any]

AR_ORDER = 10
WINDOW_SECONDS = 30
# Each horizon is the mean rate from the first to the last of these seconds ahead.
HORIZONS = ((1, 1), (2, 2), (3, 3), (4, 4), (5, 5), (1, WINDOW_SECONDS), (1, 5))
FIELDS = [
    ("age", "i8", ()),
    ("recent", "f8", (WINDOW_SECONDS,)),  # the newest first
    ("means", "f8", (3,)),
    ("changes", "f8", (2,)),
    ("moments", "f8", (AR_ORDER, AR_ORDER + 1)),
]
FEATURES = 16

_MEAN_GAINS = numpy.array([0.5, 0.1, 0.01])
_CHANGE_GAINS = numpy.array([0.15, 0.02])
_MOMENT_DECAY = 0.999
# The prior makes a new link's AR close to an EWMA.
_PRIOR = 0.6 * 0.38 ** numpy.arange(AR_ORDER)
_RIDGE = 30.0


def learn(links: Array, rates: Array) -> None:
    """Update each link's statistics with one second's rate."""
    recent, means, changes = links["recent"], links["means"], links["changes"]
    new = links["age"] == 0
    recent[new] = means[new] = rates[new, None]
    links["age"] += 1
    evenly = 1 / links["age"][:, None]
    # One sample does not show that a link is steady.
    change = numpy.where(new, 0.1 * rates, abs(rates - recent[:, 0]))
    changes += numpy.maximum(_CHANGE_GAINS, evenly) * (change[:, None] - changes)

    row = numpy.column_stack([recent[:, :AR_ORDER], rates]) - means[:, 2:]
    row /= spread(links)[:, None]
    links["moments"] *= _MOMENT_DECAY
    links["moments"] += row[:, :AR_ORDER, None] * row[:, None, :]

    means += numpy.maximum(_MEAN_GAINS, evenly) * (rates[:, None] - means)
    recent[:, 1:] = recent[:, :-1]
    recent[:, 0] = rates


def spread(links: Array) -> Array:
    """Return each link's typical rate variation (> 0), used to normalise across speeds."""
    level = links["means"][:, 2]
    deviation = abs(links["recent"][:, 0] - level)
    found: Array = 0.5 * links["changes"].sum(axis=1) + 0.05 * deviation + 1e-4 * level + 1e-6
    return found


def predict(links: Array) -> Array:
    """Predict rates by link, expert (last value, EWMA, AR) and horizon."""
    recent, moments, level = links["recent"], links["moments"], links["means"][:, 2:]
    weights = numpy.linalg.solve(
        moments[:, :, :AR_ORDER] + _RIDGE * numpy.eye(AR_ORDER),
        moments[:, :, AR_ORDER:] + _RIDGE * _PRIOR[:, None],
    )[:, :, 0]
    path = numpy.empty((len(links), 5 + AR_ORDER))
    path[:, 5:] = recent[:, :AR_ORDER] - level
    for at in range(5, 0, -1):
        path[:, at - 1] = numpy.vecdot(weights, path[:, at : at + AR_ORDER])
    # The fit may be unstable, so run only five steps and clip to the observed range.
    highest = numpy.maximum(recent.max(axis=1, keepdims=True), level)
    ahead = (path[:, 4::-1] + level).clip(0, highest)
    found = numpy.empty((len(links), 3, len(HORIZONS)))
    found[:, 0] = recent[:, :1]
    found[:, 1] = links["means"][:, :1]
    found[:, 2, :5] = ahead
    found[:, 2, 5] = 0.8 * ahead[:, 4] + 0.2 * level[:, 0]
    found[:, 2, 6] = ahead.mean(axis=1)
    return found


def features(links: Array, base: Array, unit: Array) -> Array:
    """Build the LSTM's scale-free input from the AR prediction *base* and `spread` *unit*."""
    recent, means, unit = links["recent"], links["means"], unit[:, None]
    median = numpy.sort(recent[:, :7], axis=1)[:, 3]
    marks = numpy.column_stack([recent[:, 1:4], means, median, base[:, 4], recent.max(axis=1)])
    last, level = recent[:, :1], means[:, 2:] + 1e-6
    return numpy.column_stack(
        [
            # Not squashed, so that it can undo the AR after a step.
            ((last - base[:, :1]) / unit).clip(-10, 10),
            2 * numpy.arcsinh((marks - base[:, :1]) / (2 * unit)),
            0.5 * numpy.log(last / level + 0.02),
            0.5 * numpy.log(unit / level) + 1,
            0.5 * numpy.log(abs(last - recent[:, 1:2]) / unit + 0.03),
            links["changes"][:, :1] / unit - 1,
            2 * unit / (last + unit),
            2 / numpy.sqrt(links["age"]),
        ]
    ).astype(numpy.float32)
