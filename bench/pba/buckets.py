"""Predict when a token bucket empties, each recorded rate drop from the other similar ones."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from novacron.dwcp.pba.buckets import TokenBucketEstimator
from novacron.dwcp.pba.traces import list_files, read_lines

_NUMBER = r"(\d{1,5}(?:\.\d*)?)"
_SUMMARY = re.compile(rf"\A{_NUMBER}, ?{_NUMBER}, ?{_NUMBER}\Z")
_END_OF_LOG = re.compile(
    rf"it took {_NUMBER} seconds.*\nbig bw_value = {_NUMBER}, small bw_value = {_NUMBER}"
)
_BYTES_PER_GBIT = 125e6


class Drop(NamedTuple):
    seconds: float
    high_gbit: float
    low_gbit: float


def read_drops(path: Path) -> list[Drop]:
    """Read the rate drops that Uta et al. record in one-line files and at the end of run logs."""
    ends = ["\n".join(read_lines(file)[-40:]) for file in list_files(path).values()]
    summaries, logs = (
        Counter(Drop(*map(float, match.groups())) for end in ends if (match := form.search(end)))
        for form in (_SUMMARY, _END_OF_LOG)
    )
    # Some runs were too slow ever to empty the bucket.
    drops = (summaries | logs).elements()
    return [drop for drop in drops if drop.seconds and drop.low_gbit < 0.9 * drop.high_gbit]


def measure(drops: list[Drop]) -> dict[str, Any]:
    errors = []
    for at, drop in enumerate(drops):
        # The refill rate identifies the instance type.
        others = [
            other
            for other in drops[:at] + drops[at + 1 :]
            if abs(other.low_gbit - drop.low_gbit) < 0.05 * drop.low_gbit
        ]
        bucket = TokenBucketEstimator()
        for other in others:
            for gbit in [other.high_gbit] * round(other.seconds) + [other.low_gbit] * 10:
                bucket.observe(gbit * _BYTES_PER_GBIT)
            bucket.record_idle(86400)
        if others:
            left = bucket.seconds_left(drop.high_gbit * _BYTES_PER_GBIT) or 0.0
            errors.append(round(abs(left / drop.seconds - 1), 4))
    return {
        "drops": len(errors),
        "median_error": median(errors) if errors else None,
        "worst_error": max(errors, default=None),
    }
