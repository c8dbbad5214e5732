"""Repeated measurements of several benchmark subjects."""

from __future__ import annotations

from bench.harness import percentile


class Series:
    """Values by name and subject; statistics exclude the first *warm_up* of each."""

    def __init__(self, warm_up: int) -> None:
        self._warm_up = warm_up
        self._values: dict[tuple[str, object], list[float]] = {}

    def add(self, subject: object, **values: float) -> None:
        for name, value in values.items():
            self._values.setdefault((name, subject), []).append(value)

    def median(self, name: str, subject: object) -> float:
        return percentile(self._after_warm_up(name, subject), 0.5)

    def iqr(self, name: str, subject: object) -> float:
        """Return the interquartile range of the values."""
        values = self._after_warm_up(name, subject)
        return percentile(values, 0.75) - percentile(values, 0.25)

    def _after_warm_up(self, name: str, subject: object) -> list[float]:
        return self._values[name, subject][self._warm_up :]
