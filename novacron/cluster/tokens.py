"""API tokens that every node of a cluster takes: kept in the shared database, looked up through the cache.

The rules are in :mod:`novacron.security.access.token_policy`. The prefix ``ncc`` tells these tokens
from a node's own, so that a call with one of those never waits for a database.

A node remembers a token that it has read for ``security.cluster_token_seconds`` (the bound). The
shared cache holds only a fingerprint of the row: while that is there and the same, the token is
unchanged. A revocation deletes the fingerprint. A node that hears of it forgets the token at once,
any other within the bound. So an attacker who can write to the cache can cause a lookup, or keep a
revoked token alive until the bound, but cannot make one up.

While the database is away, tokens that were read within the bound go on working, unless they are
known to have changed. Others are answered with 503.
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
"""Tokens kept in this process, about 600 bytes each; the one read longest ago goes first."""
UNKNOWN_SECONDS: Final = 5.0
"""How long an id that was in no database is not asked for again. Ids are random and never come into
being later; the time only bounds what a restored backup would have to wait."""
UNKNOWN_LIMIT: Final = 4096
"""Such ids that are remembered, here and not in the cache, which a guesser must not fill."""
REREAD_SECONDS: Final = 1.0
"""How often a token is read again, within the bound, because its secret did not match."""

_LOG = logging.getLogger("novacron.api")


class TokenConflictError(ApiError, ConflictError):
    """Two changed one token of the cluster at the same time."""

    code = "api.token_conflict"


_KEYS: Final = "api-token:"
"""In the cache; the token's id follows."""


class _UnknownToken(Exception):
    """No token has this id; raised by a loader, so that it is kept by no cache."""


class _Known(Record):
    """A token as it was read, and when, by the monotonic clock."""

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
    """
    Args:
      database, cache: Each may not run yet, or not any more; None: there is no cache.
      bound: Seconds.
      now: Seconds since the epoch; what a token's times are compared with.
      clock: Monotonic seconds.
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

    # --- Who ------------------------------------------------------------------------------------

    async def authenticate(self, secret: str, source: str) -> Principal | None:
        """The holder of *secret*; None if the token is unknown, has expired or was revoked.

        Args:
          source: The address it came from, whose lookups are counted.

        Raises:
          ClusterTokensUnavailableError: nothing can be said of it while the database is away.
          LookupsLimitedError: that address asks for too much.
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
            # Another node may have given it a new secret, and nobody may be refused for that.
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
        """Look a token up, within the limits. *source* is None for a token that is known to exist."""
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
        """Whether the cache says that *known* is still so; also where the cache cannot say anything,
        for then the bound alone holds."""
        assert self._cache is not None
        try:
            return await self._cache.get(_KEYS + id) == known.fingerprint
        except CacheError:
            return True

    async def _look_up(self, id: str) -> _Known:
        """Raises:
        _UnknownToken: there is none.
        ClusterTokensUnavailableError: the database is away.
        """
        if self._cache is None:
            return await self._read(id)

        async def load() -> bytes:
            return (await self._read(id)).fingerprint

        try:
            vouched = await self._cache.get_or_load(_KEYS + id, load, ttl=self._bound)
            known = self._fresh(id)
            if known is not None and known.fingerprint == vouched:
                return known
            # Another node vouches for what this one has not read, or not lately.
            known = await self._read(id)
            if known.fingerprint != vouched:
                await self._cache.delete(_KEYS + id)
            return known
        except CacheError:
            return await self._read(id)

    async def _read(self, id: str) -> _Known:
        read_at = self._clock()  # before, so that the bound holds for what is read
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
        """Make a token that every node takes from now on. *created_by*: as the audit log names
        the caller.

        Raises:
          TokenInvalidError, TokenLimitError: as for a node's own.
          ClusterTokensUnavailableError: it could not be kept; it is not valid, or, where the
            connection was lost in the wrong moment, nobody has it.
        """
        token, created = token_policy.new_token(
            CLUSTER_PREFIX, name, role, ttl, resources, self._now()
        )
        await self._table.insert(token, created_by)
        return created

    async def rotate(self, id: str, grace: float, ttl: float | None = None) -> CreatedToken:
        """Give the token *id* a new secret, which every node takes once it has read it; the old one is
        accepted for *grace* seconds more. With *ttl* it is valid that long from now.

        Raises:
          TokenNotFoundError, TokenInvalidError, TokenLimitError: as for a node's own.
          TokenConflictError: somebody else changed it at the same time.
          ClusterTokensUnavailableError: it may have been changed; ask again.
        """
        row = await self._table.read(id)
        if row is None:
            raise _not_found("rotate", id)
        made, created = token_policy.rotated(CLUSTER_PREFIX, row.token, grace, ttl, self._now())
        if not await self._table.replace(row.token, made):
            raise TokenConflictError(
                f"cannot rotate the token {id}",
                why="somebody else rotated or revoked it at the same time",
                remedy="look at it with `novacron token list --cluster`, and try again",
            )
        await self._forget(id, "rotated: they know the new secret")
        return created

    async def revoke(self, id: str) -> None:
        """Make the token *id* invalid: durably, and on this node, before this returns; on the others
        as soon as the cache tells them, within the bound at the latest. Twice is harmless.

        Raises:
          TokenNotFoundError: there is none.
          ClusterTokensUnavailableError: it may still be valid; ask again.
        """
        found = await self._table.revoke(id, self._now())
        await self._forget(id, "revoked: they refuse it")
        if not found:
            raise _not_found("revoke", id)

    def _changed(self, key: str | None) -> None:
        """Called by the cache when *key* changed on any node; None means any key."""
        if key is None:
            self._known.clear()
        elif key.startswith(_KEYS):
            self._known.pop(key.removeprefix(_KEYS), None)

    async def _forget(self, id: str, what: str) -> None:
        """Have every node read *id* again."""
        self._known.pop(id, None)
        if self._cache is None:
            return
        try:
            await self._cache.delete(_KEYS + id)
        except CacheError as exc:
            _LOG.warning(
                "The cache does not tell the other nodes that a token was %s within %g s.",
                what,
                self._bound,
                extra={"token": id, "why": str(exc)},
            )

    async def list(self) -> list[dict[str, Any]]:
        """Every token, oldest first, those that were revoked lately included.

        Raises:
          ClusterTokensUnavailableError: the database is away.
        """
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
        why="neither this node nor the cluster has one with this id",
        remedy="list them with `novacron token list --cluster`",
    )
