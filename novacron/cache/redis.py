"""The cache that the nodes of a cluster share: Redis, with this process's memory in front of it.

**The bound.** No node serves a value later than *max_staleness* seconds after its loader began, whatever
happens to servers, connections and messages. Two rules ensure that without any message:

1. Before a node loads a value, it stores a *claim* with an expiry under the key. The loaded value replaces
   the claim and keeps its expiry, but only if that same claim was confirmed and is still there.
2. A node that reads a value from Redis keeps it in memory no longer than Redis does.

**Deletions** are seen sooner, usually within milliseconds. The node removes the value or claim from Redis,
so that an earlier load cannot put it back, and then tells the other nodes to drop it from memory
(:mod:`novacron.cache.invalidation`). A step that fails is not repeated: the bound holds anyway. Each time
is measured on one clock, the server's or the node's.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from hashlib import sha1
from typing import Any, ClassVar, Final

import trio

from novacron.cache.memory import HITS, Listener, Load, Loader, MemoryCache
from novacron.cache.redis_client import RedisClient
from novacron.config.schema import CacheSettings
from novacron.pacing import clock
from novacron.pacing.retry import backoff_delays

LOAD_WAIT_SECONDS: Final = 5.0  # for another node that is loading the same value
FIRST_POLL_SECONDS: Final = 0.001
MAX_POLL_SECONDS: Final = 0.05

_VALUE: Final = b"="
_CLAIM: Final = b"?"  # every stored string begins with one of these two
_PTTL_MISSING_KEY: Final = -2

# KEYS: name. ARGV: claim, value; without a value the claim is removed.
_SETTLE: Final = b"""
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
if ARGV[2] then redis.call('SET', KEYS[1], ARGV[2], 'KEEPTTL')
else redis.call('UNLINK', KEYS[1]) end
return 1
"""
_SETTLE_NAME: Final = sha1(_SETTLE, usedforsecurity=False).hexdigest().encode()


class RedisCache(MemoryCache):
    """A cache shared through Redis; memory-only, with the same bound, while Redis is down."""

    engine: ClassVar[str] = "redis"

    def __init__(
        self,
        settings: CacheSettings,
        *,
        clock: Callable[[], float] = clock.boot,  # Like other hosts, it counts a suspend.
        on_delete: Listener = lambda key: None,
    ) -> None:
        redis = settings.redis
        super().__init__(
            max_bytes=settings.max_bytes,
            ttl=settings.ttl,
            max_ttl=redis.max_staleness,
            clock=clock,
            on_delete=on_delete,
        )
        self.client = RedisClient(redis, greeting=[(b"SCRIPT", b"LOAD", _SETTLE)])
        self._prefix = b""
        self._reads: dict[str, object] = {}
        """A token for each key being read; removed when the key changes."""

    async def run(
        self, prefix: str, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Share keys under *prefix* through Redis until cancelled. Raises CacheUnavailableError."""
        self._prefix = prefix.encode()
        await self.client.run((b"SET", prefix + "beat", b"", b"PX", 1), task_status=task_status)

    async def get(self, key: str) -> bytes | None:
        value = self.get_nowait(key)
        if value is not None:
            return value
        name, sent = self._redis_key(key), self._clock()
        mark = self._reads.setdefault(key, object())
        try:
            # In this order: a value that is written in between expires later, not sooner.
            found = self._parse_hit(
                await self.client.execute((b"PTTL", name), (b"GET", name)), sent
            )
        finally:
            unchanged = self._reads.pop(key, None) is mark
        if found is None:
            return None
        if unchanged:
            self._store_entry(key, *found)
        return found[0]

    async def delete(self, key: str) -> bool:
        existed = self.forget(key)
        try:
            replies = await self.client.execute(
                (b"GET", self._redis_key(key)),
                # During an upgrade, nodes of the previous release share the server. They keep values
                # under other names, and listen on a channel.
                (
                    b"UNLINK",
                    self._redis_key(key),
                    self._redis_key(key, b"v:"),
                    self._redis_key(key, b"l:"),
                ),
                (b"PUBLISH", self._prefix + b"changed", bytes(8) + b"v" + _encode_key(key)),
            )
            existed = existed or (replies is not None and (replies[0] or b"").startswith(_VALUE))
        finally:
            self.forget(key)  # a read may have brought it back meanwhile
            self._on_delete(key)
        self._counts["deletes"] += existed
        return existed

    def forget(self, key: str | None) -> bool:
        """Drop *key*, or all keys, from local memory, along with reads in progress."""
        if key is None:
            self._reads.clear()
        else:
            self._reads.pop(key, None)
        return super().forget(key)

    def statistics(self) -> dict[str, float]:
        """Return the memory cache's statistics plus the state of the Redis connection."""
        usable, connections = self.client.usable, self.client.connections
        return super().statistics() | {
            "reading": usable,
            "shared": usable,
            "connections": connections,
        }

    async def _run_loader_and_store(
        self, key: str, loader: Loader, ttl: float, load: Load
    ) -> bytes:
        claim = _CLAIM + os.urandom(12)
        try:
            found, claimed = await self._find_or_claim(key, claim, _to_milliseconds(ttl))
            if found is not None:
                value, load.until = found
                if self._loads.get(key) is load:
                    self._store_entry(key, *found)
                return value
            value = await super()._run_loader_and_store(key, loader, ttl, load)
        except BaseException:
            with trio.CancelScope(shield=True):  # bounded by the timeout of the call
                await self._resolve_claim(key, claim)
            raise
        # A claim that timed out may have reached Redis after the loader began, and would expire too late.
        share = claimed and self._loads.get(key) is load
        await self._resolve_claim(key, claim, value if share else None)
        return value

    async def _find_or_claim(
        self, key: str, claim: bytes, milliseconds: int
    ) -> tuple[tuple[bytes, float] | None, bool]:
        """Return a key's value and expiry from Redis, if any, and whether *claim* was stored."""
        name, pauses = self._redis_key(key), backoff_delays(FIRST_POLL_SECONDS, MAX_POLL_SECONDS)
        give_up = self._clock() + LOAD_WAIT_SECONDS
        while True:
            sent = self._clock()
            replies = await self.client.execute(
                (b"PTTL", name), (b"SET", name, claim, b"NX", b"GET", b"PX", milliseconds)
            )
            found = self._parse_hit(replies, sent)
            if found is not None or replies is None or replies[1] is None or sent > give_up:
                return found, replies is not None and replies[1] is None
            if not replies[1].startswith(_CLAIM) and replies[0] != _PTTL_MISSING_KEY:
                await self.client.execute((b"UNLINK", name))  # a foreign or unusable value
            await trio.sleep(next(pauses))

    def _parse_hit(self, replies: list[Any] | None, sent: float) -> tuple[bytes, float] | None:
        """Return the value and expiry from the replies to a PTTL and GET sent at *sent*."""
        if replies is None or replies[1] is None or not replies[1].startswith(_VALUE):
            return None
        left = replies[0]
        if not 0 < left <= _to_milliseconds(self._max_ttl):
            return None  # no expiry, or the server's clock was set back
        self._misses -= 1
        self._hits += 1
        HITS.inc(self.engine)
        return replies[1][1:], sent + (left - 1) / 1000  # the server's clock has whole milliseconds

    async def _resolve_claim(self, key: str, claim: bytes, value: bytes | None = None) -> None:
        """If *claim* is still in Redis, replace it with *value*, or remove it."""
        words = [claim] if value is None else [claim, _VALUE + value]
        await self.client.execute((b"EVALSHA", _SETTLE_NAME, 1, self._redis_key(key), *words))

    def _redis_key(self, key: str, kind: bytes = b"2:") -> bytes:
        return self._prefix + kind + _encode_key(key)


def _to_milliseconds(seconds: float) -> int:
    return max(1, math.ceil(seconds * 1000))


def _encode_key(key: str) -> bytes:
    return key.encode("utf-8", "surrogatepass")
