"""Cluster-wide API tokens, stored in the shared database and looked up through the cache.

The rules are in :mod:`novacron.security.access.token_policy`. The prefix ``ncc`` distinguishes them
from node tokens, which therefore never wait for a database.

A node caches a token locally for ``security.cluster_token_seconds`` (the TTL). The shared cache
holds only a fingerprint of the row; while it matches, the token is unchanged. Revocation deletes
the fingerprint: notified nodes drop the token at once, others within the TTL. So an attacker who
can write to the cache can force a lookup or keep a revoked token alive for the TTL, not forge one.

In a database outage, locally cached tokens work unless known to have changed; others get 503.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, Protocol

from novacron.cache import Listener, Loader
from novacron.cluster.tokens.lookups import CHECKS, ClusterTokensUnavailableError, LookupLimit
from novacron.cluster.tokens.table import TokenTable
from novacron.database import Database
from novacron.errors import ApiError, CacheError, ConflictError
from novacron.pacing import clock
from novacron.record import Record
from novacron.security.access import token_policy
from novacron.security.access.resources import UNRESTRICTED
from novacron.security.access.roles import Principal, Role
from novacron.security.access.token_policy import CLUSTER_PREFIX, CreatedToken, Token, hash_token
from novacron.security.errors import TokenNotFoundError

if TYPE_CHECKING:
    from novacron import responses

MAX_CACHED_TOKENS: Final = 10_000
"""About 600 bytes each; the least recently read is evicted first."""
NEGATIVE_TTL_SECONDS: Final = 5.0
"""Ids are random, so an unknown one can only appear later through a restored backup."""
MAX_UNKNOWN_IDS: Final = 4096
"""Remembered locally, so that guessing cannot fill the shared cache."""
REREAD_SECONDS: Final = 1.0
"""Minimum interval between re-reads of a cached token whose secret did not match."""

_LOG = logging.getLogger("novacron.api")


class TokenConflictError(ApiError, ConflictError):
    """A cluster token was changed concurrently."""

    code = "api.token_conflict"


_CACHE_KEY_PREFIX: Final = "api-token:"


class _UnknownToken(Exception):
    """No token has this id. An exception, so that the miss is not cached."""


class _CachedToken(Record):
    """A locally cached token and the monotonic time at which it was read."""

    token: Token
    fingerprint: bytes
    read_at: float


class TokenCache(Protocol):
    async def get(self, key: str) -> bytes | None:
        """Return the cached value for *key*, or None."""

    async def delete(self, key: str) -> bool:
        """Remove *key* from the cache on all nodes."""

    async def get_or_load(self, key: str, loader: Loader, *, ttl: float | None = None) -> bytes:
        """Return the cached value for *key*, calling *loader* on a miss."""

    def watch(self, listener: Listener) -> None:
        """Call *listener* when a cached key changes on any node."""


class ClusterTokens:
    """Authenticates and manages the API tokens in the shared database.

    The database or cache may be down. *now* is Unix time, for expiry; *clock* is for caching.
    """

    def __init__(
        self,
        database: Database,
        cache: TokenCache | None,
        ttl_seconds: float,
        *,
        now: Callable[[], float] = clock.wall,
        clock: Callable[[], float] = clock.monotonic,
    ) -> None:
        self._table = TokenTable(database)
        self._cache = cache
        self._ttl_seconds = ttl_seconds
        self._now = now
        self._clock = clock
        self._known: OrderedDict[str, _CachedToken] = OrderedDict()
        self._unknown: OrderedDict[str, float] = OrderedDict()
        self._lookups = LookupLimit("the database", clock)
        if cache is not None:
            cache.watch(self._on_cache_change)

    async def authenticate(self, secret: str, source: str) -> Principal | None:
        """Return the principal for *secret*, or None if it is unknown, expired or revoked.

        Raises:
          ClusterTokensUnavailableError: the token is not cached and the database is unavailable.
          LookupsLimitedError: the address *source* has exceeded its rate limit.
        """
        id = token_policy.parse_token_id(secret, CLUSTER_PREFIX)
        if id is None:
            return None
        known = await self._find_token_by_id(id, source)
        if (
            known is not None
            and self._clock() - known.read_at >= REREAD_SECONDS
            and known.token.match_secret(hash_token(secret), self._now()) is None
        ):
            # Another node may have rotated the token, and the new secret must be accepted.
            known = await self._limited_lookup(source, self._read_token_from_database, id)
        return token_policy.verify(known.token if known else None, secret, self._now(), CHECKS)

    async def _find_token_by_id(self, id: str, source: str) -> _CachedToken | None:
        known = self._get_locally_cached_token(id)
        if known is None:
            if self._unknown.get(id, 0.0) > self._clock():
                return None
            return await self._limited_lookup(source, self._load_through_cache, id)
        if self._cache is None or await self._cache_confirms(id, known):
            return known
        try:
            return await self._limited_lookup(None, self._load_through_cache, id)
        except ClusterTokensUnavailableError:
            if (known := self._get_locally_cached_token(id)) is None:  # it has changed
                raise
            return known

    async def _limited_lookup(
        self, source: str | None, lookup: Callable[[str], Awaitable[_CachedToken]], id: str
    ) -> _CachedToken | None:
        """Look up a token under the rate limit; *source* is None for a token known to exist."""
        try:
            with self._lookups.admit(source):
                return await lookup(id)
        except _UnknownToken:
            _insert_evicting_oldest(
                self._unknown, id, self._clock() + NEGATIVE_TTL_SECONDS, MAX_UNKNOWN_IDS
            )
            return None

    def _get_locally_cached_token(self, id: str) -> _CachedToken | None:
        known = self._known.get(id)
        if known is None or self._clock() - known.read_at < self._ttl_seconds:
            return known
        del self._known[id]
        return None

    async def _cache_confirms(self, id: str, known: _CachedToken) -> bool:
        """Return whether the shared cache confirms a token; true if the cache is unavailable."""
        assert self._cache is not None
        try:
            return await self._cache.get(_CACHE_KEY_PREFIX + id) == known.fingerprint
        except CacheError:
            return True

    async def _load_through_cache(self, id: str) -> _CachedToken:
        """Load a token, skipping the database if the cached fingerprint matches."""
        if self._cache is None:
            return await self._read_token_from_database(id)

        async def load_token_fingerprint() -> bytes:
            return (await self._read_token_from_database(id)).fingerprint

        try:
            fingerprint = await self._cache.get_or_load(
                _CACHE_KEY_PREFIX + id, load_token_fingerprint, ttl=self._ttl_seconds
            )
            known = self._get_locally_cached_token(id)
            if known is not None and known.fingerprint == fingerprint:
                return known
            # Another node cached a fingerprint that this node has not read recently.
            known = await self._read_token_from_database(id)
            if known.fingerprint != fingerprint:
                await self._cache.delete(_CACHE_KEY_PREFIX + id)
            return known
        except CacheError:
            return await self._read_token_from_database(id)

    async def _read_token_from_database(self, id: str) -> _CachedToken:
        read_at = self._clock()  # before the query, so that the TTL covers its result
        row = await self._table.read(id)
        if row is None:
            self._known.pop(id, None)
            raise _UnknownToken
        known = _CachedToken(row.token, row.fingerprint, read_at)
        _insert_evicting_oldest(self._known, id, known, MAX_CACHED_TOKENS)
        return known

    async def create(
        self,
        name: str,
        role: Role | str,
        ttl: float | None = None,
        resources: Iterable[str] = UNRESTRICTED,
        *,
        created_by: str,
    ) -> CreatedToken:
        """Create a token that every node accepts; *created_by* is the caller's audit name.

        Raises:
          TokenInvalidError, TokenLimitError: as for node tokens.
          ClusterTokensUnavailableError: it may have been stored, but its secret is never returned.
        """
        token, created = token_policy.new_token(
            CLUSTER_PREFIX, name, role, ttl, resources, self._now()
        )
        await self._table.insert(token, created_by)
        return created

    async def rotate(self, id: str, grace: float, ttl: float | None = None) -> CreatedToken:
        """Give a token a new secret, accepting the old one for *grace* more seconds.

        With *ttl*, the token expires that many seconds from now.

        Raises:
          TokenNotFoundError, TokenInvalidError, TokenLimitError: as for node tokens.
          TokenConflictError: it was changed concurrently.
          ClusterTokensUnavailableError: the outcome is unknown; retry.
        """
        row = await self._table.read(id)
        if row is None:
            raise _token_not_found_error("rotate", id)
        rotated, created = token_policy.rotate_token(
            CLUSTER_PREFIX, row.token, grace, ttl, self._now()
        )
        if not await self._table.replace(row.token, rotated):
            raise TokenConflictError(
                f"cannot rotate the token {id}",
                why="the token was rotated or revoked concurrently",
                remedy="check it with `novacron token list --cluster`, then try again",
            )
        await self._invalidate(id, "rotated; they accept the new secret")
        return created

    async def revoke(self, id: str) -> None:
        """Revoke a token: at once on this node, and within the TTL on the others. Idempotent.

        Raises:
          TokenNotFoundError: no token has that id.
          ClusterTokensUnavailableError: it may still be valid; retry.
        """
        found = await self._table.revoke(id, self._now())
        await self._invalidate(id, "revoked; they reject it")
        if not found:
            raise _token_not_found_error("revoke", id)

    def _on_cache_change(self, key: str | None) -> None:
        """Drop the local copy of a cache *key* that changed on any node; None means all keys."""
        if key is None:
            self._known.clear()
        elif key.startswith(_CACHE_KEY_PREFIX):
            self._known.pop(key.removeprefix(_CACHE_KEY_PREFIX), None)

    async def _invalidate(self, id: str, what: str) -> None:
        """Invalidate a token's cache entries, so that every node reads it again."""
        self._known.pop(id, None)
        if self._cache is None:
            return
        try:
            await self._cache.delete(_CACHE_KEY_PREFIX + id)
        except CacheError as exc:
            _LOG.warning(
                "cannot notify other nodes through the cache that a cluster API token was %s within %g s",
                what,
                self._ttl_seconds,
                extra={"token": id, "why": str(exc)},
            )

    async def list(self) -> list[responses.TokenView]:
        """List all tokens, oldest first, including recently revoked ones."""
        rows = await self._table.list_rows()
        now = self._now()
        return [row.token.view(now, "cluster", row.created_by) for row in rows]


def _insert_evicting_oldest(
    entries: OrderedDict[str, Any], id: str, value: Any, limit: int
) -> None:
    entries[id] = value
    entries.move_to_end(id)
    if len(entries) > limit:
        entries.popitem(last=False)


def _token_not_found_error(verb: str, id: str) -> TokenNotFoundError:
    return TokenNotFoundError(
        f"cannot {verb} the token {id[:32]!r}",
        why="no node or cluster token has that id",
        remedy="list them with `novacron token list --cluster`",
    )
