"""Token buckets, for bytes and for requests. Pure: the caller passes the time, in seconds."""

from __future__ import annotations

import ipaddress
from collections import OrderedDict

MAX_BUCKETS = 10_000
"""An evicted client starts with a full bucket, so gains at most ``burst``; 10,000 take 2 MiB."""
BURST_SECONDS = 0.05
"""The default burst, as time at the bucket's rate: less would cost throughput with coarse timers,
more would disturb other traffic."""


class Bucket:
    """A token bucket that starts full and refills at *rate* per second. Rate 0 is unlimited."""

    __slots__ = ("_at", "_tokens", "burst", "rate")

    def __init__(self, rate: float, now: float, burst: float | None = None) -> None:
        self.rate = rate
        self.burst = self._tokens = rate * BURST_SECONDS if burst is None else burst
        self._at = now

    def wait(self, now: float, amount: float = 0) -> float:
        """Return the seconds until the bucket holds *amount* tokens, or by default is out of debt."""
        self._tokens = min(self.burst, self._tokens + max(0.0, now - self._at) * self.rate)
        self._at = now
        return max(0.0, (amount - self._tokens) / self.rate) if self.rate else 0.0

    def take(self, amount: float, now: float) -> float:
        """Take *amount* tokens (or return them), possibly on debt; return the seconds to wait."""
        wait = self.wait(now)
        if self.rate:
            self._tokens -= amount
        return wait

    def set_rate(self, rate: float, now: float) -> None:
        """Set the refill rate, and reset the burst to its default."""
        if wait := self.wait(now):
            # Preserve a debt's duration, so that a high-rate debt is not repaid at a low rate.
            self._tokens = -wait * rate
        self.rate, self.burst = rate, rate * BURST_SECONDS
        self._tokens = min(self._tokens, self.burst)


class Buckets:
    """One token :class:`Bucket` per key. No debt: a call that would have to wait is refused."""

    def __init__(self, rate: float, burst: int, capacity: int = MAX_BUCKETS) -> None:
        self.rate = rate
        self.burst = burst
        self._capacity = capacity
        self._buckets: OrderedDict[str, Bucket] = OrderedDict()  # least recently used first

    def __len__(self) -> int:
        return len(self._buckets)

    def take(self, key: str, now: float, cost: float = 1.0) -> float:
        """Take *cost* tokens (at most ``burst``) and return 0.0, or the seconds until available."""
        cost = min(cost, float(self.burst))
        bucket = self._buckets.pop(key, None) or Bucket(self.rate, now, self.burst)
        bucket.rate, bucket.burst = self.rate, self.burst
        wait = bucket.wait(now, cost)
        if not wait:
            bucket.take(cost, now)
        self._buckets[key] = bucket
        if len(self._buckets) > self._capacity:
            self._buckets.popitem(last=False)
        return wait

    def set_limits(self, rate: float, burst: int) -> None:
        """Set the rate and burst of all buckets; saved tokens are capped at the new burst."""
        self.rate = rate
        self.burst = burst


def address_key(host: str) -> str:
    """Return the rate-limit key for a client address. An IPv6 /64 counts as one client."""
    if ":" not in host:
        return f"address {host}"
    address = ipaddress.IPv6Address(host.partition("%")[0])
    if address.ipv4_mapped is not None:
        return f"address {address.ipv4_mapped}"
    return f"address {ipaddress.IPv6Address(int(address) >> 64 << 64)}/64"
