"""Cluster-wide API tokens, stored in the shared database and looked up through the cache.

The rules are in :mod:`novacron.security.access.token_policy`. The prefix ``ncc`` distinguishes them
from node tokens, which therefore never wait for a database.

A node caches a token locally for ``security.cluster_token_seconds`` (the TTL). The shared cache
holds only a fingerprint of the row; while it matches, the token is unchanged. Revocation deletes
the fingerprint: notified nodes drop the token at once, others within the TTL. So an attacker who
can write to the cache can force a lookup or keep a revoked token alive for the TTL, but not forge
one.

During a database outage, locally cached tokens keep working unless they are known to have changed.
Others get 503.
"""

from __future__ import annotations

import logging
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, Protocol

from novacron.cache import Listener, Loader
from novacron.cluster.token_lookups import CHECKS, ClusterTokensUnavailableError, LookupLimit
from novacron.cluster.token_table import TokenTable
from novacron.database import Database
from novacron.errors import ApiError, CacheError, ConflictError
from novacron.record import Record
from novacron.security.access import token_policy
from novacron.security.access.resources import EVERYTHING
from novacron.security.access.roles import Principal, Role
from novacron.security.access.token_policy import CLUSTER_PREFIX, CreatedToken, Token, hash_token
from novacron.security.errors import TokenNotFoundError

KNOWN_LIMIT: Final = 10_000
"""About 600 bytes each; the least recently read is evicted first."""
UNKNOWN_SECONDS: Final = 5.0
"""Ids are random, so an unknown one can only appear later through a restored backup."""
UNKNOWN_LIMIT: Final = 4096
"""Remembered locally, so that guessing cannot fill the shared cache."""
REREAD_SECONDS: Final = 1.0
"""Minimum interval between re-reads of a cached token whose secret did not match."""

_LOG = logging.getLogger("novacron.api")


class TokenConflictError(ApiError, ConflictError):
    """A cluster token was changed concurrently."""

    code = "api.token_conflict"


_KEYS: Final = "api-token:"


class _UnknownToken(Exception):
    """No token has this id. An exception, so that the miss is not cached."""


class _Known(Record):
    """A locally cached token and the monotonic time at which it was read."""

    token: Token
    fingerprint: bytes
    read_at: float


class TokenCache(Protocol):
    """The part of the cache that is used here."""

    async def get(self, key: str) -> bytes | None: ...
    async def delete(self, key: str) -> bool: ...
    async def get_or_load(self, key: str, loader: Loader, *, ttl: float | None = None) -> bytes: ...
    def watch(self, listener: Listener) -> None: ...


class ClusterTokens:
    """Authenticates and manages the API tokens in the shared database.

    Args:
      database, cache: Either may be down. *cache* is None if there is none.
      ttl_seconds: How long a token is cached locally.
      now: Unix time, for token expiry.
      clock: Monotonic time, for caching.
    """

    def __init__(
        self,
        database: Database,
        cache: TokenCache | None,
        bound: float,
        *,
        now: Callable[[], float] = time.time,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._table = TokenTable(database)
        self._cache = cache
        self._bound = bound
        self._now = now
        self._clock = clock
        self._known: OrderedDict[str, _Known] = OrderedDict()
        self._unknown: OrderedDict[str, float] = OrderedDict()
        self._lookups = LookupLimit("the database", clock)
        if cache is not None:
            cache.watch(self._changed)

    # --- Authentication -------------------------------------------------------------------------

    async def authenticate(self, secret: str, source: str) -> Principal | None:
        """Return the principal for *secret*, or None if it is unknown, expired or revoked.

        Raises:
          ClusterTokensUnavailableError: the token is not cached and the database is unavailable.
          LookupsLimitedError: the address *source* has exceeded its rate limit.
        """
        id = token_policy.split_token(secret, CLUSTER_PREFIX)
        if id is None:
            return None
        known = await self._find(id, source)
        if (
            known is not None
            and self._clock() - known.read_at >= REREAD_SECONDS
            and known.token.accepts(hash_token(secret), self._now()) is None
        ):
            # Another node may have rotated the token, and the new secret must be accepted.
            known = await self._admitted(source, self._read, id)
        return token_policy.verify(known.token if known else None, secret, self._now(), CHECKS)

    async def _find(self, id: str, source: str) -> _Known | None:
        known = self._fresh(id)
        if known is None:
            if self._unknown.get(id, 0.0) > self._clock():
                return None
            return await self._admitted(source, self._look_up, id)
        if self._cache is None or await self._vouched(id, known):
            return known
        try:
            return await self._admitted(None, self._look_up, id)
        except ClusterTokensUnavailableError:
            if (known := self._fresh(id)) is None:  # it has changed
                raise
            return known

    async def _admitted(
        self, source: str | None, look: Callable[[str], Awaitable[_Known]], id: str
    ) -> _Known | None:
        """Look up a token under the rate limit; *source* is None for a token known to exist."""
        try:
            with self._lookups.admit(source):
                return await look(id)
        except _UnknownToken:
            _remember(self._unknown, id, self._clock() + UNKNOWN_SECONDS, UNKNOWN_LIMIT)
            return None

    def _fresh(self, id: str) -> _Known | None:
        known = self._known.get(id)
        if known is None or self._clock() - known.read_at < self._bound:
            return known
        del self._known[id]
        return None

    async def _vouched(self, id: str, known: _Known) -> bool:
        """Return whether the shared cache confirms a token; true if the cache is unavailable."""
        assert self._cache is not None
        try:
            return await self._cache.get(_KEYS + id) == known.fingerprint
        except CacheError:
            return True

    async def _look_up(self, id: str) -> _Known:
        """Load a token, skipping the database if the cached fingerprint matches."""
        if self._cache is None:
            return await self._read(id)

        async def load() -> bytes:
            return (await self._read(id)).fingerprint

        try:
            vouched = await self._cache.get_or_load(_KEYS + id, load, ttl=self._bound)
            known = self._fresh(id)
            if known is not None and known.fingerprint == vouched:
                return known
            # Another node cached a fingerprint that this node has not read recently.
            known = await self._read(id)
            if known.fingerprint != vouched:
                await self._cache.delete(_KEYS + id)
            return known
        except CacheError:
            return await self._read(id)

    async def _read(self, id: str) -> _Known:
        read_at = self._clock()  # before the query, so that the TTL covers its result
        row = await self._table.read(id)
        if row is None:
            self._known.pop(id, None)
            raise _UnknownToken
        known = _Known(row.token, row.fingerprint, read_at)
        _remember(self._known, id, known, KNOWN_LIMIT)
        return known

    # --- Changes --------------------------------------------------------------------------------

    async def create(
        self,
        name: str,
        role: Role | str,
        ttl: float | None = None,
        resources: Iterable[str] = EVERYTHING,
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
            raise _not_found("rotate", id)
        made, created = token_policy.rotated(CLUSTER_PREFIX, row.token, grace, ttl, self._now())
        if not await self._table.replace(row.token, made):
            raise TokenConflictError(
                f"cannot rotate the token {id}",
                why="the token was rotated or revoked concurrently",
                remedy="check it with `novacron token list --cluster`, then try again",
            )
        await self._forget(id, "rotated; they accept the new secret")
        return created

    async def revoke(self, id: str) -> None:
        """Revoke a token: at once on this node, and within the TTL on the others. Idempotent.

        Raises:
          TokenNotFoundError: no token has that id.
          ClusterTokensUnavailableError: it may still be valid; retry.
        """
        found = await self._table.revoke(id, self._now())
        await self._forget(id, "revoked; they reject it")
        if not found:
            raise _not_found("revoke", id)

    def _changed(self, key: str | None) -> None:
        """Drop the local copy of a cache *key* that changed on any node; None means all keys."""
        if key is None:
            self._known.clear()
        elif key.startswith(_KEYS):
            self._known.pop(key.removeprefix(_KEYS), None)

    async def _forget(self, id: str, what: str) -> None:
        """Invalidate a token's cache entries, so that every node reads it again."""
        self._known.pop(id, None)
        if self._cache is None:
            return
        try:
            await self._cache.delete(_KEYS + id)
        except CacheError as exc:
            _LOG.warning(
                "cannot notify other nodes through the cache that a token was %s within %g s",
                what,
                self._bound,
                extra={"token": id, "why": str(exc)},
            )

    async def list(self) -> list[dict[str, Any]]:
        """List all tokens, oldest first, including recently revoked ones."""
        rows = await self._table.rows()
        now = self._now()
        return [row.token.describe(now) | {"created_by": row.created_by} for row in rows]


def _remember(entries: OrderedDict[str, Any], id: str, value: Any, limit: int) -> None:
    entries[id] = value
    entries.move_to_end(id)
    if len(entries) > limit:
        entries.popitem(last=False)


def _not_found(verb: str, id: str) -> TokenNotFoundError:
    return TokenNotFoundError(
        f"cannot {verb} the token {id[:32]!r}",
        why="no node or cluster token has that id",
        remedy="list them with `novacron token list --cluster`",
    )
