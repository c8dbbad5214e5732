"""The measurements of the network path to one peer, which mode detection and pacing both read."""

from __future__ import annotations

from novacron.record import Record

DATACENTER = "datacenter"
INTERNET = "internet"
HYBRID = "hybrid"

NEAR_RTT_US = 1_000.0
"""A path below this round trip is within a datacenter: 100 km of fibre and back."""
LOSSY_RATIO = 0.001
"""Segment loss from which a path counts as lossy."""


class PathMeasure(Record):
    """Aggregated measurements of one network path over a window of samples.

    An unmeasured value is 0, and so is its sample count: :attr:`samples` for round trip and jitter,
    :attr:`segments` for :attr:`loss` and :attr:`ce_share`, and :attr:`rates` for the rate fields.
    """

    peer: str  # the node's id
    rtt_us: float  # smoothed over the window
    min_rtt_us: float  # in the window: the round trip without queueing
    jitter_us: float  # mean deviation of the round trip from its smoothed value
    loss: float  # fraction of segments that were retransmitted, 0 to 1
    ecn: bool  # negotiated on the path
    ce_share: float
    """Fraction of delivered segments with an ECN congestion mark, 0 to 1."""
    rate_bps: int
    """Highest recent delivery rate that was not application-limited, in bytes/s; 0 if unknown."""
    same_host: bool
    rdma: bool  # this node has an RDMA device
    samples: int
    """Round trips in the window, from which :attr:`rtt_us` and :attr:`jitter_us` are computed."""
    at: float
    """Monotonic seconds (``trio.current_time()``) of the last sample."""
    segments: int = 0  # sent within the window
    rates: int = 0
    """Number of delivery rate samples for :attr:`rate_bps`."""
    rate_spread: float = 0.0
    """Standard deviation of those rates over their mean; 0 with fewer than two."""
    mode: str | None = None
    """The mode that :mod:`novacron.environment.modes` has given the path, if any."""

    @property
    def measured(self) -> bool:
        """Whether the path has any round-trip samples."""
        return self.samples > 0
