"""The cache component: chooses the engine, connects it, and reports its health."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, ClassVar

import trio

from novacron.cache.invalidation import CacheInvalidations
from novacron.cache.memory import MemoryCache
from novacron.component import (
    HEALTHY,
    Criticality,
    DegradableComponent,
    Health,
    HealthDepth,
    HealthState,
    ObservableComponent,
    Phase,
)
from novacron.config.schema import CacheSettings
from novacron.network import Network
from novacron.security import Security

if TYPE_CHECKING:
    from novacron.cache.redis import RedisCache

_log = logging.getLogger("novacron.cache")

PREFIX_DIGITS = 16
"""Digits of the cluster's CA hash in the key prefix, which separates clusters on one Redis."""


class Cache(DegradableComponent, ObservableComponent):
    """Runs :attr:`store`, which callers use directly; it is memory-only while stopped.

    With ``cache.engine`` redis, the fallback is the same store without connections. It is needed
    only at boot: later the client reconnects by itself, and :meth:`health_check` reports it.
    """

    name: ClassVar[str] = "cache"
    phase: ClassVar[Phase] = Phase.CORE
    criticality: ClassVar[Criticality] = Criticality.DEGRADED

    def __init__(self, security: Security, settings: CacheSettings, network: Network) -> None:
        self._security = security
        self._settings = settings
        self._invalidations: CacheInvalidations = CacheInvalidations(
            network, self._drop_local_entry
        )
        self._running = self._falls_back = False
        self._redis: RedisCache | None = None
        notify = self._invalidations.broadcast
        if settings.engine == "redis":
            from novacron.cache import redis

            self._redis = redis.RedisCache(settings, on_delete=notify)
        self.store = self._redis or MemoryCache(
            max_bytes=settings.max_bytes, ttl=settings.ttl, on_delete=notify
        )

    def preflight(self) -> None:
        """Check the Redis credentials. Raises CacheUnavailableError if they are unreadable."""
        if self._redis is not None:
            from novacron.cache.redis_client import read_credentials

            read_credentials(self._settings.redis)

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Connect to any Redis and start invalidations. Raises CacheUnavailableError."""
        if self._redis is not None:
            redis = self._settings.redis
            if redis.tls == "off" and redis.password is not None and not self._falls_back:
                _log.warning(
                    "the Redis password and all cached values are sent unencrypted (cache.redis.tls is off)"
                )
            await nursery.start(self._redis.run, redis.prefix or self._default_redis_key_prefix())
        self._running = True
        self._invalidations.start(nursery)

    async def initialize_fallback(self, nursery: trio.Nursery) -> None:
        """Start the cache in memory only, because Redis is unavailable."""
        self._falls_back = True
        self._invalidations.start(nursery)

    async def shutdown(self) -> None:
        self._running = False
        self._close_if_unused()

    async def shutdown_fallback(self) -> None:
        """Stop the memory-only mode that the cache runs in while Redis is unavailable."""
        self._falls_back = False
        self._close_if_unused()

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report the cache as degraded while Redis is unusable."""
        if not (self._running or self._falls_back):
            return Health(HealthState.UNKNOWN, "not running")
        if self._redis is None or (error := self._redis.client.error) is None:
            return HEALTHY
        details = {"remedy": error.remedy, "key": error.key}
        return Health(HealthState.DEGRADED, f"{error.what}: {error.why}", details)

    def statistics(self) -> Mapping[str, Any]:
        """Return the cache's engine, hit rate and size."""
        if not (self._running or self._falls_back):
            return {}
        return {"engine": self._settings.engine, **self.store.statistics()}

    def _default_redis_key_prefix(self) -> str:
        # The first CA's hash survives a key rotation, so nodes share keys during one.
        return f"novacron:{self._security.certificates.cluster_hashes()[0][:PREFIX_DIGITS]}:"

    def _drop_local_entry(self, key: str | None) -> None:
        self.store.forget(key)

    def _close_if_unused(self) -> None:
        """Stop invalidations and empty the cache, unless it or its fallback still runs."""
        if not (self._running or self._falls_back):
            self._invalidations.stop()
            self.store.forget(None)
