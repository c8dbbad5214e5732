"""Token buckets, for bytes and for requests. Pure: the caller passes the time, in seconds."""

from __future__ import annotations

from collections import OrderedDict

CAPACITY = 10_000
"""Buckets kept. A client that is forgotten starts with a full one, so forgetting the one that was
quiet for longest gives nobody more than ``burst`` extra; 10,000 take about 2 MiB."""
BURST_SECONDS = 0.05
"""The default burst, as time at the bucket's rate: less would cost throughput where timers are coarse,
more would be felt by others on the line."""


class Bucket:
    """Starts full, and refills with *rate* tokens a second up to *burst*. A rate of 0 is no limit."""

    __slots__ = ("_at", "_tokens", "burst", "rate")

    def __init__(self, rate: float, now: float, burst: float | None = None) -> None:
        self.rate = rate
        self.burst = self._tokens = rate * BURST_SECONDS if burst is None else burst
        self._at = now

    def wait(self, now: float, amount: float = 0) -> float:
        """Seconds until the bucket holds *amount* tokens; by default, until it is out of debt."""
        self._tokens = min(self.burst, self._tokens + max(0.0, now - self._at) * self.rate)
        self._at = now
        return max(0.0, (amount - self._tokens) / self.rate) if self.rate else 0.0

    def take(self, amount: float, now: float) -> float:
        """Take *amount*, or give it back if negative; returns the seconds to wait before using it.
        The bucket may go into debt: any amount passes, and the next one waits the longer."""
        wait = self.wait(now)
        if self.rate:
            self._tokens -= amount
        return wait

    def change(self, rate: float, now: float) -> None:
        """Set another rate, with its default burst."""
        if wait := self.wait(now):
            # A debt keeps its duration: one made at a high rate is not paid off at a low one.
            self._tokens = -wait * rate
        self.rate, self.burst = rate, rate * BURST_SECONDS
        self._tokens = min(self._tokens, self.burst)


class Buckets:
    """One :class:`Bucket` for each key. They never go into debt: a call that has to wait is refused."""

    def __init__(self, rate: float, burst: int, capacity: int = CAPACITY) -> None:
        self.rate = rate
        self.burst = burst
        self._capacity = capacity
        self._buckets: OrderedDict[str, Bucket] = OrderedDict()
        """Least recently used first."""

    def __len__(self) -> int:
        return len(self._buckets)

    def take(self, key: str, now: float, cost: float = 1.0) -> float:
        """Take *cost* tokens; 0.0 when they were there, else the seconds until they are.

        *cost* above ``burst`` is taken as ``burst``: a call that could never pass would be a ban.
        """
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

    def adjust(self, rate: float, burst: int) -> None:
        """New limits from now on; what callers have saved up is capped at the new burst."""
        self.rate = rate
        self.burst = burst


def address_key(host: str) -> str:
    """The bucket of a caller known by address alone. An IPv6 client has a whole /64 to call from,
    so the first four groups are the client."""
    if ":" not in host:
        return f"address {host}"
    import ipaddress

    address = ipaddress.IPv6Address(host.partition("%")[0])
    if address.ipv4_mapped is not None:
        return f"address {address.ipv4_mapped}"
    return f"address {ipaddress.IPv6Address(int(address) >> 64 << 64)}/64"
