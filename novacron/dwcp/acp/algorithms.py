"""Chooses the TCP congestion control for a path. Pure.

DCTCP (RFC 8257) keeps queues shortest, and needs switches that mark early and both ends to take part;
beside other traffic, over a hop that does not mark, it fills the queue like Reno and yields to nobody as
CUBIC does. So it is for the datacenter alone, and for operators who know their switches. BBR is for
paths with loss and long round trips, CUBIC for the rest.
"""

from __future__ import annotations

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

SAME_HOST: Final = "same-host"
MIXED: Final = "mixed"
"""The name of a hybrid path in link status responses."""
UNMEASURED: Final = "unmeasured"

CUBIC: Final = "cubic"
BBR: Final = "bbr"
DCTCP: Final = "dctcp"
CHOICES: Final = (DCTCP, BBR, CUBIC)
"""Algorithms a peer may request; any other must be configured and applies to one end only."""


class Policy(Record):
    """The congestion control algorithms that the configuration and the kernel allow."""

    setting: str = "auto"
    """``dwcp.amst.congestion``; naming an algorithm overrides the automatic choice."""
    dctcp: bool = False
    mode: str = "auto"
    permitted: frozenset[str] = frozenset(CHOICES)
    """The subset of :data:`CHOICES` that this process may use."""


class PathClass(Record):
    name: str
    """The path's mode (:data:`MIXED` for hybrid), ``same-host``, or ``unmeasured``."""
    congestion: str
    """The preferred algorithm; empty for the kernel default."""
    why: str


def choose_for_path(measure: PathMeasure | None, local: bool, policy: Policy) -> PathClass:
    """Classify a path and choose its congestion control; *local* means the peer is on this host."""
    name, summary = _path_class_and_summary(measure, local)
    if policy.setting != "auto":
        return PathClass(name, policy.setting, f"{summary}; set by dwcp.amst.congestion")
    congestion, why = _best_congestion_control(name, is_short_and_clean(measure), policy)
    return PathClass(name, congestion, f"{summary}; {why}" if why else summary)


def _path_class_and_summary(measure: PathMeasure | None, local: bool) -> tuple[str, str]:
    """Return a network path's class (same host, unmeasured or its mode) and a summary."""
    if local or (measure is not None and measure.same_host):
        return SAME_HOST, "on the same host"
    if measure is None or not measure.measured:
        return UNMEASURED, "the path has not been measured yet"
    summary = f"RTT {format_ms(measure.min_rtt_us)}"
    if measure.segments:
        summary += f", {measure.loss:.2%} loss"
    return MIXED if measure.mode == HYBRID else measure.mode or UNMEASURED, summary


def is_short_and_clean(measure: PathMeasure | None) -> bool | None:
    """Return whether the path has low RTT and low loss, or None if it is unmeasured.

    DCTCP and CUBIC need both. The path's mode tolerates some loss and lags by its cool-down.
    """
    if measure is None or not measure.measured:
        return None
    return measure.min_rtt_us < NEAR_RTT_US and measure.loss < LOSSY_RATIO


def _best_congestion_control(name: str, short: bool | None, policy: Policy) -> tuple[str, str]:
    if name == SAME_HOST:
        return _permitted_algorithm(policy, CUBIC)
    if short or (short is None and policy.mode == DATACENTER):
        if not policy.dctcp:
            return _permitted_algorithm(policy, CUBIC, "dwcp.acp.dctcp is off")
        if policy.mode == INTERNET:
            return _permitted_algorithm(policy, CUBIC, "dctcp is not used in internet mode")
        return _permitted_algorithm(policy, DCTCP)
    return _permitted_algorithm(policy, BBR)


def _permitted_algorithm(policy: Policy, preferred: str, why: str = "") -> tuple[str, str]:
    """Return *preferred* if this process may use it, else CUBIC or "", with the reason."""
    for name in (preferred, CUBIC):
        if name in policy.permitted:
            return name, why
        reason = f"this process may not use {name}"
        why = f"{why}; {reason}" if why else reason
    return "", why


def confirm_algorithm(
    preferred: str, *, ecn: bool, rtt_us: float, measured: bool, policy: Policy
) -> tuple[str, str]:
    """Return the algorithm to use once connected, and the reason if it is not *preferred*.

    Only DCTCP depends on what the handshake negotiated.

    Args:
      rtt_us: The connection's minimum RTT; 0 if unknown.
      measured: The path is known to be a datacenter path, which one slow handshake on a busy host
        does not disprove.
    """
    if preferred != DCTCP or policy.setting != "auto":
        return preferred, ""
    if not ecn:
        return _permitted_algorithm(policy, CUBIC, "the peer did not negotiate ECN")
    if not measured and rtt_us >= NEAR_RTT_US:
        why = f"dctcp is not used on a wide-area path: the RTT is {format_ms(rtt_us)}"
        return _permitted_algorithm(policy, BBR, why)
    return preferred, ""


def choose_for_accepted(
    requested: str, own: PathClass, short: bool | None, policy: Policy
) -> tuple[str, str]:
    """Return the algorithm for accepted connections, and the reason if it is not *requested*.

    *requested* is the peer's algorithm, empty if unknown. For *short*, see
    :func:`is_short_and_clean`.
    """
    if policy.setting != "auto":
        return own.congestion, "set by dwcp.amst.congestion" if own.congestion != requested else ""
    if requested not in CHOICES or requested == own.congestion:
        return own.congestion, ""
    if requested == DCTCP:
        if not policy.dctcp:
            return own.congestion, "dctcp requested, but dwcp.acp.dctcp is off"
        if own.name == SAME_HOST or short is False or policy.mode == INTERNET:
            return (
                own.congestion,
                f"dctcp requested, but the path is not a datacenter path ({own.why})",
            )
    if requested not in policy.permitted:
        return own.congestion, f"{requested} requested, but this process may not use it"
    return requested, ""


def format_ms(microseconds: float) -> str:
    return f"{microseconds / 1000:.3g} ms"
