"""Decides which of QEMU's settings are worth another run in a cell, and for how long. Pure.

Only the best encrypted and the best unencrypted setting enter a ratio, so a setting that is far
behind the best of its kind is cut off.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import median

from bench.harness import Figures
from bench.vm.migration.qemu_vm import is_encrypted

OURS = "novacron"
CUTOFF_TO_BEST = 1.3
CUTOFF_SLACK_SECONDS = 0.3
NONZERO_SHARE = 0.9
"""At least so much of the filled memory is not zeros, and must cross the link."""


class Contest:
    def __init__(
        self, peers: Sequence[str], limit_seconds: float, link_seconds: float, patience: float
    ) -> None:
        """*link_seconds* is the time that the link needs for the filled memory, uncompressed.

        Until a setting of its kind has finished, a setting gets *patience* times NovaCron's time.
        """
        self._patience = patience
        self._limit_seconds = limit_seconds
        self._link_seconds = link_seconds
        self.runs: dict[str, list[Figures]] = {name: [] for name in (OURS, *peers)}
        self.cut_off: dict[str, float] = {}
        """The methods that are out, each with the seconds that it is known to exceed."""

    def median_seconds(self, name: str) -> float:
        """Return infinity for a method that has not run, or mostly did not finish."""
        return median([one["seconds"] for one in self.runs[name]] or [math.inf])

    def _best_seconds(self, setting: str) -> float:
        rivals = [name for name in self.runs if name not in (OURS, setting)]
        same_kind = [name for name in rivals if is_encrypted(name) == is_encrypted(setting)]
        return min(map(self.median_seconds, same_kind), default=math.inf)

    def admit(self, name: str) -> float | None:
        """Return the timeout for the next migration of *name*, or None if it is out."""
        if name in self.cut_off:
            return None
        if name == OURS:
            return self._limit_seconds
        best_seconds = self._best_seconds(name)
        cutoff_seconds = CUTOFF_SLACK_SECONDS + (
            best_seconds * CUTOFF_TO_BEST
            if math.isfinite(best_seconds)
            else self.median_seconds(OURS) * self._patience
        )
        if self.runs[name]:
            if min(one["seconds"] for one in self.runs[name]) > cutoff_seconds:
                self.cut_off[name] = cutoff_seconds
                return None
            return self._limit_seconds
        timeout_seconds = min(cutoff_seconds, self._limit_seconds)
        least_seconds = max(
            0.0 if "zstd" in name else self._link_seconds * NONZERO_SHARE,
            self.cut_off.get(name.removesuffix("+tls"), 0.0),  # encryption makes nothing faster
        )
        if least_seconds >= min(best_seconds, timeout_seconds):
            self.cut_off[name] = least_seconds
            return None
        return timeout_seconds

    def record(self, name: str, figures: Figures, timeout_seconds: float) -> None:
        self.runs[name].append(figures)
        if math.isinf(self.median_seconds(name)) and len(self.runs[name]) != 2:
            self.cut_off[name] = timeout_seconds
