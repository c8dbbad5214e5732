"""Limits on looking up cluster tokens, so that guessing cannot load the database or the voters."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Final

from novacron.errors import ApiError, RateLimitedError, UnavailableError
from novacron.observe import Counter
from novacron.rates import Buckets, address_key

LOOKUP_RATE: Final = 20.0
LOOKUP_BURST: Final = 100
"""Lookups a second, and at once, for each address. A working client needs far fewer."""
LOOKUPS_AT_ONCE: Final = 32
"""Lookups of this node under way; more are told to come back rather than pile up behind a slow store."""

CHECKS: Final = Counter(
    "novacron_cluster_token_checks_total",
    "Cluster tokens that were presented, by outcome.",
    ("outcome",),
)


class ClusterTokensUnavailableError(ApiError, UnavailableError):
    """A cluster token cannot be checked, or changed, without its database or a quorum."""

    code = "api.cluster_tokens"


class LookupsLimitedError(RateLimitedError):
    """An address presents more tokens that nobody knows than a client would."""

    code = "api.lookups"


class LookupLimit:
    """
    Args:
      store: Where the tokens are looked up, for messages.
    """

    def __init__(self, store: str, clock: Callable[[], float] = time.monotonic) -> None:
        self.buckets = Buckets(LOOKUP_RATE, LOOKUP_BURST)
        self._store = store
        self._clock = clock
        self._running = 0

    @contextlib.contextmanager
    def admit(self, source: str | None) -> Iterator[None]:
        """Count one lookup for the address *source*; None for a token that is known to exist."""
        wait = 0.0 if source is None else self.buckets.take(address_key(source), self._clock())
        if wait > 0:
            raise LookupsLimitedError(
                "too many cluster tokens from one address",
                why=f"it may have {LOOKUP_RATE:g} a second looked up, {LOOKUP_BURST} at once",
                remedy="wait as long as Retry-After says, and use one token for many calls",
                retry_after=wait,
            )
        if self._running >= LOOKUPS_AT_ONCE:
            raise ClusterTokensUnavailableError(
                "cannot check the cluster token now",
                why=f"{LOOKUPS_AT_ONCE} others are being looked up, and {self._store} is slow",
                remedy="try again in a second, or use one of the node's own tokens",
            )
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1
