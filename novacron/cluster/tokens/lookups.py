"""Rate limits on token lookups, so that guessing cannot overload the database or the voters."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Final

from novacron.errors import ApiError, RateLimitedError, UnavailableError
from novacron.observe import Counter
from novacron.pacing import clock
from novacron.pacing.rates import Buckets, address_key

LOOKUPS_PER_SECOND: Final = 20.0
MAX_LOOKUP_BURST: Final = 100
"""Rate and burst are per address. A normal client needs far fewer."""
MAX_CONCURRENT_LOOKUPS: Final = 32
"""Per node; further lookups are rejected rather than queued behind a slow store."""

CHECKS: Final = Counter(
    "novacron_cluster_token_checks_total", "Cluster token checks, by outcome.", ("outcome",)
)


class ClusterTokensUnavailableError(ApiError, UnavailableError):
    """A cluster token cannot be checked, or changed, without its database or a quorum."""

    code = "api.cluster_tokens"


class LookupsLimitedError(RateLimitedError):
    """An address has presented too many unknown tokens."""

    code = "api.lookups"


class LookupLimit:
    """Limits the rate and concurrency of token lookups in *store*, which messages name."""

    def __init__(self, store: str, clock: Callable[[], float] = clock.monotonic) -> None:
        self.buckets = Buckets(LOOKUPS_PER_SECOND, MAX_LOOKUP_BURST)
        self._store = store
        self._clock = clock
        self._running = 0

    @contextlib.contextmanager
    def admit(self, source: str | None) -> Iterator[None]:
        """Count one lookup against *source*'s rate limit; None exempts a token known to exist."""
        wait = 0.0 if source is None else self.buckets.take(address_key(source), self._clock())
        if wait > 0:
            raise LookupsLimitedError(
                "too many cluster token lookups from one address",
                why=f"the limit is {LOOKUPS_PER_SECOND:g} per second, with bursts of {MAX_LOOKUP_BURST}",
                remedy="wait for the time in Retry-After, and reuse one token across requests",
                retry_after=wait,
            )
        if self._running >= MAX_CONCURRENT_LOOKUPS:
            raise ClusterTokensUnavailableError(
                "cannot check the cluster token now",
                why=f"{self._store} is slow, with {MAX_CONCURRENT_LOOKUPS} lookups already in progress",
                remedy="try again in a second, or use one of the node's own tokens",
            )
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1
