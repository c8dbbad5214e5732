"""Scores a measured network path for each network mode. Pure.

Each mode has indicators with thresholds. An indicator ramps from 0 to 1 over 10 % on either side of
its threshold (:data:`RAMP_FRACTION`), because hysteresis cannot stop a score that jumps from
flapping. Unmeasured indicators are ignored.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from novacron.environment.path import (
    DATACENTER,
    HYBRID,
    INTERNET,
    LOSSY_RATIO,
    NEAR_RTT_US,
    PathMeasure,
)
from novacron.record import Record

MODES: Final = (HYBRID, DATACENTER, INTERNET)
"""The first wins a tie if there is no current mode; hybrid decides per path."""

RAMP_FRACTION: Final = 0.1
FAR_RTT_US: Final = 50_000.0
FAST_BYTES_PER_SECOND: Final = 8_500_000_000 // 8
"""The ramp ends at the 9.4 Gbit/s of payload that a 10 Gbit/s link delivers at MTU 1500."""
STEADY_JITTER_RATIO: Final = 0.1
UNSTEADY_JITTER_RATIO: Final = 0.2  # both relative to the round-trip time
CLEAN_LOSS_RATIO: Final = 0.00001
VARIABLE_RATE_RATIO: Final = 0.3
"""Standard deviation of delivery rates over their mean; cross traffic or radio links exceed it."""

ROUND_TRIP_WEIGHT: Final = 5.0
"""Outweighs all other indicators (four at most, 1 each): only distance is independent of load."""
SCHEDULER_JITTER_US: Final = 250.0
"""Jitter below this may come from the hosts' schedulers, whose CPUs are shared with VMs."""
MIN_LOST_SEGMENTS: Final = 3  # fewer losses are not significant
RULE_OF_THREE: Final = 3.0
"""With none lost of n, the loss is below 3/n with 95 % confidence (Hanley and Lippman-Hand, JAMA 1983)."""
MIN_RATE_SAMPLES: Final = 5


class Indicator(Record):
    name: str
    mode: str  # that the indicator supports
    value: float | None
    """0: not at all, 1: fully, None: not measured."""
    weight: float
    text: str
    """For display: ``round trip 0.21 ms (below 1 ms)``."""


class ModeScores(Record):
    """A path's score for each network mode, from 0 to 1."""

    datacenter: float
    internet: float
    hybrid: float
    indicators: Sequence[Indicator]

    def for_mode(self, mode: str) -> float:
        """Return the path's score for the network mode *mode*."""
        return float(getattr(self, mode))


def score_path(measure: PathMeasure, *, rdma: bool | None) -> ModeScores:
    """Score a path with at least one sample for each mode. *rdma* is None if unknown."""
    indicators = [
        *_score_datacenter_indicators(measure, rdma),
        *_score_internet_indicators(measure),
    ]
    near = indicators[0].value or 0.0
    # A path with a wide-area round trip is not in the datacenter, whatever the local devices.
    datacenter = near * _weighted_mean(indicators, DATACENTER)
    internet = _weighted_mean(indicators, INTERNET)
    # A path that matches neither mode, or both, is hybrid.
    hybrid = min(1.0 - max(datacenter, internet) + min(datacenter, internet), 1.0)
    return ModeScores(datacenter, internet, hybrid, tuple(indicators))


def choose_mode(scores: ModeScores, present: str | None, hysteresis: float) -> str:
    """Return the best-scoring mode if it beats *present* by *hysteresis*, otherwise *present*."""
    best = max(MODES, key=scores.for_mode)
    if present is None or best == present:
        return best
    # The epsilon keeps rounding errors from deciding an exact tie.
    better = scores.for_mode(best) - scores.for_mode(present) >= hysteresis - 1e-9
    return best if better and scores.for_mode(best) > scores.for_mode(present) else present


def explain_mode(scores: ModeScores, mode: str) -> str:
    """Explain in one line why a path is in *mode*: indicators for, against and unknown."""
    leaning = DATACENTER if mode == HYBRID and scores.datacenter >= scores.internet else mode
    leaning = INTERNET if leaning == HYBRID else leaning
    chosen = [each for each in scores.indicators if each.mode == leaning]
    groups = (
        ("", [each for each in chosen if each.value is not None and each.value >= 0.5]),
        ("not: ", [each for each in chosen if each.value is not None and each.value < 0.5]),
        ("not known: ", [each for each in chosen if each.value is None]),
    )
    text = "; ".join(
        title + ", ".join(each.text for each in found) for title, found in groups if found
    )
    return f"mixed ({text})" if mode == HYBRID else text


def _score_datacenter_indicators(measure: PathMeasure, rdma: bool | None) -> list[Indicator]:
    """Score the signs that the network path to a peer lies within a datacenter."""
    share = _jitter_ratio(measure)
    steady: float | None = None
    if share is not None:
        steady = _score_below_threshold(share, STEADY_JITTER_RATIO)
        if steady < 1.0 and measure.jitter_us < SCHEDULER_JITTER_US:
            steady = None
    fast = (
        _score_above_threshold(measure.rate_bps, FAST_BYTES_PER_SECOND)
        if measure.rates and measure.rate_bps
        else None
    )
    return [
        Indicator(
            "round_trip",
            DATACENTER,
            _score_below_threshold(measure.min_rtt_us, NEAR_RTT_US),
            ROUND_TRIP_WEIGHT,
            f"round trip {_format_ms(measure.min_rtt_us)} (below {_format_ms(NEAR_RTT_US)})",
        ),
        Indicator(
            "rate",
            DATACENTER,
            fast,
            1.0,
            f"rate{_format_rate(measure)} (a line of 10 Gbit/s or more)",
        ),
        Indicator(
            "rdma",
            DATACENTER,
            None if rdma is None else float(rdma),
            1.0,
            "an RDMA device in this node",
        ),
        Indicator(
            "jitter",
            DATACENTER,
            steady,
            1.0,
            f"jitter{_format_percent(share)} of the round trip (below 10 %)",
        ),
        Indicator(
            "loss",
            DATACENTER,
            _low_loss_score(measure),
            1.0,
            f"{_format_loss(measure)} (below 0.001 %)",
        ),
    ]


def _score_internet_indicators(measure: PathMeasure) -> list[Indicator]:
    """Score the signs that the network path to a peer crosses the internet."""
    share = _jitter_ratio(measure)
    unsteady: float | None = None
    if share is not None:
        unsteady = (
            _score_above_threshold(share, UNSTEADY_JITTER_RATIO)
            if measure.jitter_us >= SCHEDULER_JITTER_US
            else 0.0
        )
    variable = (
        _score_above_threshold(measure.rate_spread, VARIABLE_RATE_RATIO)
        if measure.rates >= MIN_RATE_SAMPLES
        else None
    )
    return [
        Indicator(
            "round_trip",
            INTERNET,
            _score_above_threshold(measure.min_rtt_us, FAR_RTT_US),
            ROUND_TRIP_WEIGHT,
            f"round trip {_format_ms(measure.min_rtt_us)} (above {_format_ms(FAR_RTT_US)})",
        ),
        Indicator(
            "loss",
            INTERNET,
            _high_loss_score(measure),
            1.0,
            f"{_format_loss(measure)} (above 0.1 %)",
        ),
        Indicator(
            "jitter",
            INTERNET,
            unsteady,
            1.0,
            f"jitter{_format_percent(share)} of the round trip (above 20 %)",
        ),
        Indicator(
            "bandwidth",
            INTERNET,
            variable,
            1.0,
            "bandwidth that varies"
            + ("" if variable is None else f" by {100 * measure.rate_spread:.0f} %")
            + " (by more than 30 %)",
        ),
    ]


def _weighted_mean(indicators: Sequence[Indicator], mode: str) -> float:
    known = [each for each in indicators if each.mode == mode and each.value is not None]
    total = sum(each.weight for each in known)
    return sum((each.value or 0.0) * each.weight for each in known) / total if total else 0.0


def _score_above_threshold(value: float, bound: float) -> float:
    """Score *value* from 0 to 1, rising linearly around the threshold *bound*."""
    low, high = bound * (1 - RAMP_FRACTION), bound * (1 + RAMP_FRACTION)
    return min(max((value - low) / (high - low), 0.0), 1.0)


def _score_below_threshold(value: float, bound: float) -> float:
    """Score *value* from 1 to 0, falling linearly around the threshold *bound*."""
    return 1.0 - _score_above_threshold(value, bound)


def _jitter_ratio(measure: PathMeasure) -> float | None:
    """Return a network path's jitter divided by its round-trip time, or None if unknown."""
    if measure.samples < 2 or measure.rtt_us <= 0:
        return None
    return measure.jitter_us / measure.rtt_us


def _low_loss_score(measure: PathMeasure) -> float | None:
    """Score a path for low loss, or return None if too few segments were sent to tell."""
    value = _score_below_threshold(measure.loss, CLEAN_LOSS_RATIO)
    if value <= 0.0 and _lost_segments(measure) >= MIN_LOST_SEGMENTS:
        return 0.0
    return value if measure.segments >= RULE_OF_THREE / CLEAN_LOSS_RATIO else None


def _high_loss_score(measure: PathMeasure) -> float | None:
    """Score a path for high packet loss, or return None if too few segments were sent to tell."""
    value = _score_above_threshold(measure.loss, LOSSY_RATIO)
    if value >= 1.0 and _lost_segments(measure) >= MIN_LOST_SEGMENTS:
        return 1.0
    return value if measure.segments >= RULE_OF_THREE / LOSSY_RATIO else None


def _lost_segments(measure: PathMeasure) -> float:
    """Return the number of TCP segments lost on a measured network path."""
    return round(measure.loss * measure.segments, 6)


def _format_ms(microseconds: float) -> str:
    milliseconds = microseconds / 1000
    return f"{milliseconds:.2f} ms" if milliseconds < 0.995 else f"{milliseconds:.3g} ms"


def _format_rate(measure: PathMeasure) -> str:
    return f" {measure.rate_bps * 8 / 1e9:.3g} Gbit/s" if measure.rates else ""


def _format_percent(share: float | None) -> str:
    return f" {100 * share:.0f} %" if share is not None else ""


def _format_loss(measure: PathMeasure) -> str:
    if not measure.segments:
        return "loss"
    return f"loss {100 * measure.loss:.3g} % of {measure.segments} segments"
