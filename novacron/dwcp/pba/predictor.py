"""Forecasts the bandwidth of a node's links. Blocking, not thread-safe, and without a clock."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field

import numpy

from novacron.dwcp.pba import bands
from novacron.dwcp.pba.bands import EXPERTS, LINK, LSTM
from novacron.dwcp.pba.buckets import TokenBucketEstimator
from novacron.dwcp.pba.experts import HORIZONS, WINDOW_SECONDS, Array
from novacron.dwcp.pba.model import LstmModel

_SCORED_SAMPLES = 1000
_WARM_UP_SECONDS = 10
# After this long without load, a band's edges are halfway to half and double their value.
_STALE_SECONDS = 3600.0
_FIRST, _LAST = numpy.array(HORIZONS).T
_FROM_NOW = [HORIZONS.index((1, last)) for last in (1, 5, WINDOW_SECONDS)]


@dataclass(frozen=True)
class Forecast:
    """Predicted bytes per second: each tuple holds 1 to 5 s ahead, then the 30 s mean."""

    mean: tuple[float, ...]
    q10: tuple[float, ...]
    q50: tuple[float, ...]
    q90: tuple[float, ...]
    expert: str
    why: str


@dataclass(frozen=True)
class Quality:
    """The accuracy of the last *count* one-second predictions since the model changed.

    Losses are scale-free mean absolute errors; unknown values are None.
    """

    model_loss: float | None
    simple_loss: float | None
    coverage: float | None
    count: int


@dataclass
class _LinkState:
    state: bytearray = field(default_factory=lambda: bytearray(LINK.itemsize))
    bucket: TokenBucketEstimator = field(default_factory=TokenBucketEstimator)
    idle_seconds: float = 0.0

    @property
    def as_numpy_record(self) -> Array:
        """Return a link's bandwidth predictor state as a numpy structured array."""
        # Stored as bytes, since numpy concatenates records field by field, much more slowly.
        return numpy.frombuffer(self.state, LINK)


class BandwidthPredictor:
    def __init__(self, model: LstmModel | None = None) -> None:
        self._model = model
        self._links: dict[str, _LinkState] = {}
        self._scores: deque[list[float]] = deque(maxlen=_SCORED_SAMPLES)

    def set_model(self, model: LstmModel | None) -> None:
        """Switch to *model* from the next sample on; None uses only the simple experts."""
        self._model = model
        self._scores.clear()
        for link in self._links.values():
            bands.reset_model_state(link.as_numpy_record)

    def observe(self, rates: Mapping[str, float]) -> dict[str, Forecast]:
        """Add one saturated second's rate (bytes/s) per link and return the new forecasts.

        Raises:
          ValueError: a rate is negative or not finite. No link was updated.
        """
        for name, rate in rates.items():
            if not 0 <= rate < math.inf:
                raise ValueError(
                    f"the rate of link {name} must be finite and not negative, got {rate}"
                )
        if not rates:
            return {}
        self._links.update({name: _LinkState() for name in rates if name not in self._links})
        states = bytearray().join(self._links[name].state for name in rates)
        batch = numpy.frombuffer(states, LINK)
        bands.advance(batch, numpy.array(list(rates.values()), float), self._model)
        scores = numpy.column_stack([batch["errors"], batch["covered"]])
        self._scores.extend(scores[batch["served"] > 1].tolist())
        for at, (name, rate) in enumerate(rates.items()):
            link = self._links[name]
            link.state = states[at * LINK.itemsize : (at + 1) * LINK.itemsize]
            link.bucket.observe(rate)
            link.idle_seconds = 0.0
        return {name: self._build_forecast(self._links[name]) for name in rates}

    def record_idle(self, link: str, seconds: float) -> None:
        """Record idle *seconds* on a link, which widens its band and refills its token bucket."""
        if link in self._links and seconds > 0:
            self._links[link].idle_seconds += seconds
            self._links[link].bucket.record_idle(seconds)

    def remove_link(self, link: str) -> None:
        self._links.pop(link, None)

    def forecast(self, link: str) -> Forecast | None:
        return self._build_forecast(self._links[link]) if link in self._links else None

    def transfer_time(self, link: str, size: float) -> tuple[float, float, float] | None:
        """Predict the 10, 50 and 90 % quantiles of the seconds to send *size* bytes.

        Returns None if the link has no samples or is expected to carry nothing.
        """
        if link not in self._links:
            return None
        known = self._links[link]
        rates = _forecast_rates(known)[1:, _FROM_NOW]
        if rates[1, -1] < 1:
            return None
        # Links drift beyond the last horizon, so a longer transfer gets a wider band.
        windows = min(max(size / rates[1, -1] / WINDOW_SECONDS, 1), 8)
        rates = rates[1] + (rates - rates[1]) * windows**0.2
        # Outages end, even if the 30 s band reaches down to zero.
        rates = numpy.maximum(rates, 0.05 * rates[1, -1])
        low, median, high = sorted(_transfer_seconds(size, row, known.bucket) for row in rates)
        return low, median, high

    def quality(self) -> Quality:
        """Return the accuracy of the recent one-second predictions."""
        if not self._scores:
            return Quality(None, None, None, 0)
        *simple, learned, coverage = numpy.mean(self._scores, axis=0).tolist()
        return Quality(learned if self._model else None, min(simple), coverage, len(self._scores))

    def _build_forecast(self, link: _LinkState) -> Forecast:
        record, rates = link.as_numpy_record[0], _forecast_rates(link)
        if record["age"] < _WARM_UP_SECONDS:
            why = f"only {record['age']} s of samples"
        elif record["jumped"]:
            why = "the rate has just jumped"
        elif record["expert"] == LSTM:
            why = "no simple predictor was clearly better recently"
        else:
            why = "lowest recent error" + ("" if self._model else "; no model in use")
        left = link.bucket.seconds_left(rates[2, 0])
        if link.bucket.throttled and not link.idle_seconds:
            why += "; at the refill rate of a token bucket"
        elif left is not None:
            fast = ((left - _FIRST + 1) / (_LAST - _FIRST + 1)).clip(0, 1)
            rates = fast * rates + (1 - fast) * numpy.minimum(rates, link.bucket.low)
            why += f"; token bucket empty after {left:.0f} s of load"
        if link.idle_seconds >= WINDOW_SECONDS:
            why += f"; no load for {link.idle_seconds:.0f} s"
        mean, q10, q50, q90 = map(tuple, rates[:, :6].tolist())
        return Forecast(mean, q10, q50, q90, EXPERTS[record["expert"]], why)


def _forecast_rates(link: _LinkState) -> Array:
    """Return a link's forecast rates by head and horizon, assuming that tokens remain."""
    rates: Array = link.as_numpy_record["forecast"][0].copy()
    if link.idle_seconds:
        # While idle, the short-term forecast decays to the 30 s one.
        passed = min(link.idle_seconds / WINDOW_SECONDS, 1.0)
        rates += passed * (rates[:, _FROM_NOW[-1:]] - rates)
        if link.bucket.throttled:
            # The lower edge stays, since a drop may have had another cause.
            rates[[0, 2, 3]] = numpy.maximum(rates[[0, 2, 3]], link.bucket.high)
        widening = 1 + link.idle_seconds / (link.idle_seconds + _STALE_SECONDS)
        rates[1] /= widening
        rates[3] *= widening
    return rates


def _transfer_seconds(size: float, rates: Array, bucket: TokenBucketEstimator) -> float:
    """Return the seconds to send *size* bytes at the mean *rates* of the next 1, 5 and 30 s."""
    sent = numpy.maximum.accumulate(rates * _LAST[_FROM_NOW])
    seconds = float(numpy.interp(size, [0, *sent], [0, *_LAST[_FROM_NOW]]))
    seconds += float(max(size - sent[-1], 0) / rates[-1])
    left = bucket.seconds_left(size / seconds) if seconds else None
    if left is None or left >= seconds:
        return seconds
    return left + size * (1 - left / seconds) / bucket.low
