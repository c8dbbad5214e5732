"""Derives stable path and node modes from scores. Pure: callers pass monotonic seconds."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from novacron.environment.modes.core import ModeScores, choose_mode, explain_mode, score_path
from novacron.environment.path import DATACENTER, HYBRID, PathMeasure
from novacron.record import Record

AUTO: Final = "auto"
CONFIRMATION_ROUNDS: Final = 3
"""Rounds that a new mode must lead. After a route change, the window mixes old and new samples."""
RTT_JUMP_FACTOR: Final = 2.0
RTT_JUMP_US: Final = 1_000.0
"""A round trip that differs from the window's by both of these suggests a route change."""
MAX_LISTED_NAMES: Final = 3


class DetectionRules(Record):
    samples: int = 10
    hysteresis: float = 0.1
    cool_down_seconds: float = 30.0


class Mode(Record):
    """The network mode of a node."""

    name: str
    measured: bool
    """False if no path was measured and the mode is estimated from the devices."""
    forced: bool
    """Set by ``dwcp.mode``; :attr:`measured` and :attr:`why` then describe the detected mode."""
    why: str
    since: float  # trio.current_time()


class PathMode(Record):
    """The mode of one path."""

    peer: str
    name: str | None  # None while unmeasured
    why: str
    since: float
    scores: ModeScores | None
    measure: PathMeasure


class Debouncer:
    """Debounces a mode name: switches only after *confirmed* consecutive offers and a cool-down."""

    def __init__(self, cool_down: float, confirmed: int) -> None:
        self._cool_down = cool_down
        self._confirmed = confirmed
        self._rounds = 0
        self.name: str | None = None
        self.since = 0.0
        self.challenger: str | None = None

    @property
    def is_unconfirmed(self) -> bool:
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


class PathModeTracker:
    """The mode of one path over time."""

    def __init__(self, rules: DetectionRules) -> None:
        self._rules = rules
        self._debouncer = Debouncer(rules.cool_down_seconds, CONFIRMATION_ROUNDS)
        self.measure: PathMeasure | None = None
        self.scores: ModeScores | None = None

    def observe(self, measure: PathMeasure, *, rdma: bool | None, now: float) -> bool:
        """Record a new measurement and return whether the path's mode changed."""
        self.measure = measure
        if measure.same_host or measure.samples < self._rules.samples:
            return False
        self.scores = score_path(measure, rdma=rdma)
        return self._debouncer.offer(
            choose_mode(self.scores, self._debouncer.name, self._rules.hysteresis), now
        )

    def may_change(self, newest_us: float) -> bool:
        """Return whether a new mode awaits confirmation or the latest round trip is an outlier."""
        measure = self.measure
        if measure is None or measure.same_host or self._debouncer.name is None:
            return False
        if self._debouncer.is_unconfirmed:
            return True
        low, high = sorted((newest_us, measure.min_rtt_us))
        return high > low * RTT_JUMP_FACTOR and high - low > RTT_JUMP_US

    @property
    def name(self) -> str | None:
        """The path's current network mode, or None while it is unmeasured."""
        return self._debouncer.name

    def describe_path_mode(self, measure: PathMeasure) -> PathMode:
        """Return the network mode of the path to one peer, with the reason for it."""
        name = self._debouncer.name
        if measure.same_host:
            why = "the peer is on this host, so the path says nothing about the network"
        elif name is None or self.scores is None:
            why = f"{measure.samples} of {self._rules.samples} round trips so far"
        else:
            why = explain_mode(self.scores, name)
        return PathMode(
            measure.peer,
            None if measure.same_host else name,
            why,
            self._debouncer.since,
            self.scores,
            measure,
        )


class NodeModeTracker:
    """The node's mode over time. *configured* is ``dwcp.mode``; unless auto, it is forced."""

    def __init__(self, rules: DetectionRules, configured: str, now: float) -> None:
        self._rules = rules
        self._configured = configured
        self._debouncer = Debouncer(rules.cool_down_seconds, 1)
        self._was_measured = False
        self._devices = HYBRID, "the devices have not been probed yet"
        self.mode = Mode(HYBRID, False, False, "", now)
        self.review({}, now)

    def set_device_mode(self, name: str, why: str) -> None:
        """Set the mode that the devices suggest, used while no path is measured."""
        self._devices = name, why

    def review(self, paths: Mapping[str, str], now: float) -> Mode | None:
        """Update the node's mode from *paths*; return it if its name or ``measured`` changed."""
        before = self.mode
        name, why = combine_path_modes(paths) if paths else self._devices
        if not self._was_measured:
            # An unmeasured mode is not subject to the cool-down.
            self._debouncer = Debouncer(self._rules.cool_down_seconds, 1)
            self._was_measured = bool(paths)
        self._debouncer.offer(name, now)
        held = self._debouncer.name or name
        measured = bool(paths)
        if not paths:
            why = f"no path to another host is measured; {why}"
        if held != name:
            measured = before.measured
            why = f"{why}: {name}; staying {held} until the {self._rules.cool_down_seconds:g} s cool-down ends"
        forced = self._configured != AUTO
        if forced:
            found = held if measured else f"{held}, unmeasured"
            why = f"forced by dwcp.mode; otherwise {found} ({why})"
            held = self._configured
        since = before.since if before.name == held else now
        self.mode = Mode(held, measured, forced, why, since)
        changed = (before.name, before.measured) != (held, measured)
        return self.mode if changed else None


def combine_path_modes(paths: Mapping[str, str]) -> tuple[str, str]:
    """Return a node's mode and the reason, given the mode of at least one path by peer."""
    kinds = {mode: sorted(peer for peer in paths if paths[peer] == mode) for mode in paths.values()}
    if len(kinds) == 1:
        (name,) = kinds
        return name, f"{_describe_paths(kinds[name])} {'is' if len(paths) == 1 else 'are'} {name}"
    return HYBRID, "; ".join(f"{_describe_paths(kinds[name])}: {name}" for name in sorted(kinds))


def mode_from_devices(
    rdma: Iterable[str] | None, link_bits_per_second: int | None
) -> tuple[str, str]:
    """Return the mode that a node's RDMA devices and fastest link suggest, and the reason."""
    devices = sorted(rdma or ())
    if devices:
        return DATACENTER, f"this node has RDMA: {', '.join(devices[:MAX_LISTED_NAMES])}"
    if link_bits_per_second is not None and link_bits_per_second >= 10 * 10**9:
        return DATACENTER, f"this node has a link of {link_bits_per_second / 1e9:.3g} Gbit/s"
    return HYBRID, "no device of this node indicates a datacenter"


def _describe_paths(peers: list[str]) -> str:
    """Format network paths for a message: their count and the first peer IDs."""
    named = ", ".join(peer[:8] for peer in peers[:MAX_LISTED_NAMES])
    more = f" and {len(peers) - MAX_LISTED_NAMES} more" if len(peers) > MAX_LISTED_NAMES else ""
    return f"{len(peers)} {'path' if len(peers) == 1 else 'paths'} ({named}{more})"
