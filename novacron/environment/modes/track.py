"""Derives stable path and node modes from scores, with hysteresis and a cool-down.

Pure: callers pass the time in monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from novacron.environment.modes.core import Scores, explain, leader, score
from novacron.environment.path import DATACENTER, HYBRID, PathMeasure
from novacron.record import Record

AUTO: Final = "auto"
CONFIRMED: Final = 3
"""Rounds that a new mode must lead. After a route change, the window mixes old and new samples."""
JUMP: Final = 2.0
JUMP_US: Final = 1_000.0
"""A round trip that differs from the window's by both of these suggests a route change."""
SHOWN: Final = 3


class Rules(Record):
    samples: int = 10
    hysteresis: float = 0.1
    cool_down: float = 30.0


class Mode(Record):
    """The network mode of a node."""

    name: str
    measured: bool
    """False if no path was measured and the mode is estimated from the devices."""
    forced: bool
    """Set by ``dwcp.mode``; :attr:`measured` and :attr:`why` then describe the detected mode."""
    why: str
    since: float
    """Monotonic seconds (``trio.current_time()``)."""


class PathMode(Record):
    """The mode of one path."""

    peer: str
    name: str | None
    """None while it is unmeasured."""
    why: str
    since: float
    scores: Scores | None
    measure: PathMeasure


class Holder:
    """Debounces a mode name: switches only after *confirmed* consecutive offers and a cool-down."""

    def __init__(self, cool_down: float, confirmed: int) -> None:
        self._cool_down = cool_down
        self._confirmed = confirmed
        self._rounds = 0
        self.name: str | None = None
        self.since = 0.0
        self.challenger: str | None = None

    @property
    def doubtful(self) -> bool:
        """Whether a different name was offered but is not confirmed yet."""
        return self.challenger is not None and self._rounds < self._confirmed

    def offer(self, name: str, now: float) -> bool:
        """Propose *name* and return whether the current name changed. The first is accepted."""
        if self.name is None:
            self.name, self.since = name, now
            return True
        if name == self.name:
            self.challenger = None
            return False
        self._rounds = self._rounds + 1 if name == self.challenger else 1
        self.challenger = name
        if self._rounds < self._confirmed or now - self.since < self._cool_down:
            return False
        self.name, self.since, self.challenger = name, now, None
        return True


class PathTrack:
    """The mode of one path over time."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules
        self._holder = Holder(rules.cool_down, CONFIRMED)
        self.measure: PathMeasure | None = None
        self.scores: Scores | None = None

    def observe(self, measure: PathMeasure, *, rdma: bool | None, now: float) -> bool:
        """Record a new measurement and return whether the path's mode changed."""
        self.measure = measure
        if measure.same_host or measure.samples < self._rules.samples:
            return False
        self.scores = score(measure, rdma=rdma)
        return self._holder.offer(
            leader(self.scores, self._holder.name, self._rules.hysteresis), now
        )

    def is_near(self, newest_us: float) -> bool:
        """Return whether a new mode awaits confirmation or the latest round trip is an outlier."""
        measure = self.measure
        if measure is None or measure.same_host or self._holder.name is None:
            return False
        if self._holder.doubtful:
            return True
        low, high = sorted((newest_us, measure.min_rtt_us))
        return high > low * JUMP and high - low > JUMP_US

    @property
    def name(self) -> str | None:
        return self._holder.name

    def as_mode(self, measure: PathMeasure) -> PathMode:
        name = self._holder.name
        if measure.same_host:
            why = "the peer is on this host, so the path says nothing about the network"
        elif name is None or self.scores is None:
            why = f"{measure.samples} of {self._rules.samples} round trips so far"
        else:
            why = explain(self.scores, name)
        return PathMode(
            measure.peer,
            None if measure.same_host else name,
            why,
            self._holder.since,
            self.scores,
            measure,
        )


class NodeTrack:
    """The node's mode over time. *configured* is ``dwcp.mode``; unless auto, it is forced."""

    def __init__(self, rules: Rules, wanted: str, now: float) -> None:
        self._rules = rules
        self._wanted = wanted
        self._holder = Holder(rules.cool_down, 1)
        self._was_measured = False
        self._devices = HYBRID, "the devices have not been probed yet"
        self.mode = Mode(HYBRID, False, False, "", now)
        self.review({}, now)

    def know_devices(self, name: str, why: str) -> None:
        """Set the mode that the devices suggest, used while no path is measured."""
        self._devices = name, why

    def review(self, paths: Mapping[str, str], now: float) -> Mode | None:
        """Update the node's mode from *paths* (mode by peer); return it if it changed.

        A change between measured and unmeasured counts as a change.
        """
        before = self.mode
        name, why = combine(paths) if paths else self._devices
        if not self._was_measured:
            # An unmeasured mode is not subject to the cool-down.
            self._holder = Holder(self._rules.cool_down, 1)
            self._was_measured = bool(paths)
        self._holder.offer(name, now)
        held = self._holder.name or name
        measured = bool(paths)
        if not paths:
            why = f"no path to another host is measured; {why}"
        if held != name:
            measured = before.measured
            why = f"{why}: {name}; staying {held} until the {self._rules.cool_down:g} s cool-down ends"
        forced = self._wanted != AUTO
        if forced:
            found = held if measured else f"{held}, unmeasured"
            why = f"forced by dwcp.mode; otherwise {found} ({why})"
            held = self._wanted
        since = before.since if before.name == held else now
        self.mode = Mode(held, measured, forced, why, since)
        changed = (before.name, before.measured) != (held, measured)
        return self.mode if changed else None


def combine(paths: Mapping[str, str]) -> tuple[str, str]:
    """Return a node's mode and the reason, given the mode of at least one path by peer."""
    kinds = {mode: sorted(peer for peer in paths if paths[peer] == mode) for mode in paths.values()}
    if len(kinds) == 1:
        (name,) = kinds
        return name, f"{_paths(kinds[name])} {'is' if len(paths) == 1 else 'are'} {name}"
    return HYBRID, "; ".join(f"{_paths(kinds[name])}: {name}" for name in sorted(kinds))


def from_devices(rdma: Iterable[str] | None, fastest_bps: int | None) -> tuple[str, str]:
    """Return the mode that a node's RDMA devices and fastest link suggest, and the reason."""
    devices = sorted(rdma or ())
    if devices:
        return DATACENTER, f"this node has RDMA: {', '.join(devices[:SHOWN])}"
    if fastest_bps is not None and fastest_bps >= 10 * 10**9:
        return DATACENTER, f"this node has a link of {fastest_bps / 1e9:.3g} Gbit/s"
    return HYBRID, "no device of this node indicates a datacenter"


def _paths(peers: list[str]) -> str:
    named = ", ".join(peer[:8] for peer in peers[:SHOWN])
    more = f" and {len(peers) - SHOWN} more" if len(peers) > SHOWN else ""
    return f"{len(peers)} {'path' if len(peers) == 1 else 'paths'} ({named}{more})"
