"""Tracks the modes of all paths and of the node, logs changes, and serves ``/api/v1/mode``."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.component import JsonObject
from novacron.config.schema import DwcpSettings
from novacron.environment.modes import metrics
from novacron.environment.modes.core import MODES
from novacron.environment.modes.track import (
    DetectionRules,
    Mode,
    NodeModeTracker,
    PathMode,
    PathModeTracker,
    mode_from_devices,
)
from novacron.environment.path import PathMeasure

if TYPE_CHECKING:
    from novacron import responses

logger = logging.getLogger("novacron.environment")

MAX_SWITCH_HISTORY: Final = 32


class NetworkModeMonitor:
    """Tracks the network modes of the node and its paths. Created on first use."""

    def __init__(self, settings: DwcpSettings) -> None:
        detection = settings.detection
        self._rules = DetectionRules(detection.samples, detection.hysteresis, detection.cool_down)
        self._node = NodeModeTracker(self._rules, settings.mode, trio.current_time())
        self._paths: dict[str, PathModeTracker] = {}
        self._switches: deque[JsonObject] = deque(maxlen=MAX_SWITCH_HISTORY)
        self._update_mode_metrics()

    @property
    def mode(self) -> Mode:
        return self._node.mode

    def set_network_devices(self, rdma: list[str] | None, link_bits_per_second: int | None) -> None:
        self._node.set_device_mode(*mode_from_devices(rdma, link_bits_per_second))

    def record_path_measurement(self, measure: PathMeasure, *, rdma: bool | None) -> None:
        track = self._paths.setdefault(measure.peer, PathModeTracker(self._rules))
        before = track.name
        if track.observe(measure, rdma=rdma, now=trio.current_time()):
            found = track.describe_path_mode(measure)
            logger.info(
                "the network path to %s is %s%s: %s",
                measure.peer,
                found.name,
                f", was {before}" if before else "",
                found.why,
                extra={"peer": measure.peer, "mode": found.name, "was": before},
            )
            self.review()
        metrics.set_path_metrics(measure)

    def forget_path(self, peer: str) -> None:
        """Drop the network path to *peer* and re-evaluate the node's network mode."""
        if self._paths.pop(peer, None) is not None:
            metrics.remove_path_metrics(peer)
            self.review()

    def path_mode_may_change(self, peer: str, newest_us: float) -> bool:
        """Return whether the newest round trip to *peer* suggests a change of network mode."""
        track = self._paths.get(peer)
        return track is not None and track.may_change(newest_us)

    def path_mode(self, peer: str) -> PathMode | None:
        """Return the network mode of the path to *peer*, or None if it was never observed."""
        track = self._paths.get(peer)
        return (
            track.describe_path_mode(track.measure) if track is not None and track.measure else None
        )

    def path_modes(self) -> list[PathMode]:
        """Return the network mode of each observed path to a peer."""
        return [
            track.describe_path_mode(track.measure)
            for track in self._paths.values()
            if track.measure
        ]

    def review(self) -> None:
        """Re-evaluate the node's mode, which can change without new data when a cool-down ends."""
        named: dict[str, str] = {
            peer: track.name
            for peer, track in self._paths.items()
            if track.name is not None and track.measure is not None and not track.measure.same_host
        }
        before = self.mode
        mode = self._node.review(named, trio.current_time())
        counts = list(named.values())
        for name in MODES:
            metrics.PATHS.set(counts.count(name), name)
        if mode is None:
            return
        self._update_mode_metrics()
        if mode.name != before.name:
            metrics.MODE_SWITCHES.inc(mode.name)
        self._switches.append(
            {
                "at": mode.since if mode.name != before.name else trio.current_time(),
                "mode": mode.name,
                "measured": mode.measured,
                "was": before.name,
                "was_measured": before.measured,
                "why": mode.why,
            }
        )
        logger.info(
            "the network mode is %s%s: %s",
            mode.name,
            "" if mode.measured else " (unmeasured)",
            mode.why,
            extra={
                "event": "mode_switched",
                "mode": mode.name,
                "measured": mode.measured,
                "forced": mode.forced,
                "was": before.name,
            },
        )

    def as_json(self) -> responses.ModeReport:
        """Return the response of ``/api/v1/mode``, with times as seconds ago."""
        now = trio.current_time()
        mode = self.mode
        return {
            "mode": mode.name,
            "measured": mode.measured,
            "forced": mode.forced,
            "why": mode.why,
            "seconds": round(now - mode.since, 3),
            "paths": [_path_as_json(path, now) for path in self.path_modes()],
            "switches": [
                {"seconds_ago": round(now - each["at"], 3), **_without_timestamp(each)}
                for each in self._switches
            ],
        }

    def _update_mode_metrics(self) -> None:
        for name in MODES:
            metrics.MODE.set(float(name == self.mode.name), name)
        metrics.MODE_MEASURED.set(float(self.mode.measured))


def _without_timestamp(entry: Mapping[str, Any]) -> JsonObject:
    """Return a network mode change record without its ``at`` field."""
    return {name: value for name, value in entry.items() if name != "at"}


def _path_as_json(path: PathMode, now: float) -> responses.MeasuredPath:
    """Convert a path's mode and measurements to JSON, with null for unmeasured values."""
    measure, scores = path.measure, path.scores
    return {
        "peer": path.peer,
        "mode": path.name,
        "measured": path.name is not None,
        "why": path.why,
        "same_host": measure.same_host,
        "samples": measure.samples,
        "sampled_seconds_ago": round(now - measure.at, 3),
        "round_trip_seconds": _us_to_seconds(measure.rtt_us, measure.samples),
        "round_trip_minimum_seconds": _us_to_seconds(measure.min_rtt_us, measure.samples),
        "jitter_seconds": _us_to_seconds(measure.jitter_us, measure.samples > 1),
        "loss": measure.loss if measure.segments else None,
        "segments": measure.segments,
        "ecn": measure.ecn,
        "ce_share": measure.ce_share if measure.segments else None,
        "rate_bps": measure.rate_bps or None,
        "rate_spread": round(measure.rate_spread, 4) if measure.rates > 1 else None,
        "rdma": measure.rdma,
        "scores": None
        if scores is None or measure.same_host
        else {name: round(scores.for_mode(name), 3) for name in MODES},
    }


def _us_to_seconds(microseconds: float, known: object) -> float | None:
    return round(microseconds / 1e6, 9) if known else None
