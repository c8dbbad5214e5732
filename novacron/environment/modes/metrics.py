"""Metrics of network paths and modes, labelled by peer for at most :data:`MAX_PEERS` peers."""

from __future__ import annotations

from typing import Final

from novacron.environment.path import PathMeasure
from novacron.observe import Counter, Gauge

MAX_PEERS: Final = 64  # /api/v1/mode lists all peers

MODE = Gauge(
    "novacron_environment_mode",
    "1 for the network mode the node is in, 0 for the others.",
    ("mode",),
)
MODE_MEASURED = Gauge(
    "novacron_environment_mode_measured",
    "Whether the network mode is based on a measured path rather than on devices alone.",
)
MODE_SWITCHES = Counter(
    "novacron_environment_mode_switches_total", "Network mode changes, by new mode.", ("mode",)
)
PATHS = Gauge("novacron_environment_paths", "Paths to peers by network mode.", ("mode",))
ROUND_TRIP = Gauge(
    "novacron_environment_path_round_trip_seconds", "Smoothed round trip to a peer.", ("peer",)
)
JITTER = Gauge(
    "novacron_environment_path_jitter_seconds",
    "Mean deviation of the round trip to a peer.",
    ("peer",),
)
LOSS = Gauge(
    "novacron_environment_path_loss_ratio",
    "Fraction of segments to a peer that were lost in the last minute.",
    ("peer",),
)
_PATH_GAUGES: Final = (ROUND_TRIP, JITTER, LOSS)


def set_path_metrics(measure: PathMeasure) -> None:
    """Publish the measurements of the network path to a peer as metrics."""
    labels = (measure.peer,)
    if labels not in ROUND_TRIP.values and len(ROUND_TRIP.values) >= MAX_PEERS:
        return
    ROUND_TRIP.set(measure.rtt_us / 1e6, measure.peer)
    JITTER.set(measure.jitter_us / 1e6, measure.peer)
    if measure.segments:
        LOSS.set(measure.loss, measure.peer)
    else:
        LOSS.remove(measure.peer)


def remove_path_metrics(peer: str) -> None:
    for family in _PATH_GAUGES:
        family.remove(peer)
