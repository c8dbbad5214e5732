"""Cluster tokens stored in the cluster state, for clusters without PostgreSQL.

Each node checks them against its local replica, so they work without a quorum. In exchange, a
partitioned node accepts a revoked token until it reaches a voter again.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final, Self

import trio
from pydantic import Field

from novacron.cluster.collections.collection import (
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.cluster.state.errors import StateError, VoterRequiredError
from novacron.cluster.tokens.lookups import (
    CHECKS,
    ClusterTokensUnavailableError,
    LookupLimit,
    LookupsLimitedError,
)
from novacron.pacing import clock
from novacron.security.access import token_policy
from novacron.security.access.resources import UNRESTRICTED
from novacron.security.access.roles import Principal, Role
from novacron.security.access.token_policy import (
    RETENTION_SECONDS,
    STATE_PREFIX,
    CreatedToken,
    Token,
)
from novacron.security.errors import TokenLimitError, TokenNotFoundError

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cluster.collections.service import Collections
    from novacron.cluster.state.component import StateComponent

MAX_TOKENS: Final = 1000
"""Counts valid tokens only. Every node holds all of them."""
LOOKUP_TIMEOUT_SECONDS: Final = 2.0
"""How long an unauthenticated request may wait for the cluster state."""
MAX_PURGED_PER_CREATE: Final = 50
_SHA256: Final = "^[0-9a-f]{64}$"


class FormerSecret(SharedRecord):
    hash: str = Field(pattern=_SHA256)
    until: float


class TokenRecord(SharedRecord):
    """A :class:`Token` under its id. Times are seconds since the epoch."""

    name: str
    role: Role
    resources: tuple[str, ...]
    created: float
    created_by: str
    hash: str = Field(pattern=_SHA256)
    expires: float | None
    revoked: float | None = None
    former: tuple[FormerSecret, ...] = ()

    def to_token(self, id: str) -> Token:
        former = tuple((bytes.fromhex(each.hash), each.until) for each in self.former)
        times = self.created, self.expires, self.revoked
        return Token(
            id, self.name, self.role, bytes.fromhex(self.hash), *times, self.resources, former
        )

    def with_rotated_secret(self, token: Token) -> Self:
        former = tuple(FormerSecret(hash=hash.hex(), until=until) for hash, until in token.former)
        changes = {"hash": token.hash.hex(), "expires": token.expires, "former": former}
        return self.model_copy(update=changes)

    @property
    def valid_until(self) -> float:
        """When the token stopped, or will stop, being valid."""
        return min(self.revoked or math.inf, self.expires or math.inf)


def _restore_token(restore: Restore, key: str, token: TokenRecord) -> Decision:
    if token.revoked or token.valid_until <= restore.now:
        return Decision(None)
    return Decision(token, Note(f"API token {token.name}, with the role {token.role.value}"))


def _restore_revocation(saved: TokenRecord, live: TokenRecord) -> Decision:
    """The state may have been reset from a replica that missed the revocation."""
    if saved.revoked and not live.revoked:
        return Decision(
            saved, Note(f"the revocation of API token {saved.name}, which is valid now")
        )
    return Decision(None)


API_TOKENS: Final = Collection(
    "api-tokens",
    TokenRecord,
    Saved(_restore_token, if_present=_restore_revocation, access="tokens"),
    voters_only=True,
)


class ClusterStateTokens:
    """API tokens in the cluster state; only :meth:`create` starts it on a standalone node.

    Changes raise VoterRequiredError on a non-voter, and StateError without a quorum.
    """

    def __init__(self, state: StateComponent, *, now: Callable[[], float] = clock.wall) -> None:
        self._state = state
        self._now = now
        self._lookups = LookupLimit("the cluster state")
        self._synchronize_until: float | None = None

    async def authenticate(self, secret: str, source: str) -> Principal | None:
        """Return the principal for *secret*, or None if it is unknown, expired or revoked.

        Raises:
          ClusterTokensUnavailableError: the local replica lacks the token, and there is no quorum.
          LookupsLimitedError: the address *source* has presented too many unknown tokens.
        """
        id = token_policy.parse_token_id(secret, STATE_PREFIX)
        if id is None or not (id.isascii() and id.isalnum()) or self._state.is_standalone:
            return None
        collections = await self._wait_for_synced_collections()
        record = collections.view(API_TOKENS).get(id)
        hash = token_policy.hash_token(secret)
        if record is None or record.to_token(id).match_secret(hash, self._now()) is None:
            # It may have been created or rotated a moment ago, on another node.
            try:
                record = await self._read_token_from_quorum(collections, id, source)
            except (ClusterTokensUnavailableError, LookupsLimitedError):
                # Still reject a replaced secret: only a rejection ends its open streams.
                if record is None:
                    raise
        return token_policy.verify(
            record.to_token(id) if record else None, secret, self._now(), CHECKS
        )

    async def _wait_for_synced_collections(self) -> Collections:
        collections = None
        with trio.move_on_after(LOOKUP_TIMEOUT_SECONDS):
            collections = await self._state.collections()
        if collections is None:
            raise ClusterTokensUnavailableError(
                "cannot read the cluster's tokens yet",
                why="this node has not opened the cluster state",
                remedy="try again in a few seconds, or use one of the node's own tokens",
            )
        if not collections.synchronized.is_set():
            # A node that was down has missed revocations. Without a quorum only the first calls wait.
            if self._synchronize_until is None:
                self._synchronize_until = trio.current_time() + LOOKUP_TIMEOUT_SECONDS
            with trio.move_on_at(self._synchronize_until):
                await collections.synchronized.wait()
        return collections

    async def _read_token_from_quorum(
        self, collections: Collections, id: str, source: str
    ) -> TokenRecord | None:
        with self._lookups.admit(source):
            try:
                record, _ = await collections.read(API_TOKENS, id, within=LOOKUP_TIMEOUT_SECONDS)
            except StateError as exc:
                raise ClusterTokensUnavailableError(
                    "cannot check the cluster token now",
                    why=f"the token is unknown to this node, which cannot reach a quorum ({exc.why})",
                    remedy="try another node, or use one of this node's own tokens",
                ) from exc
        return record

    async def list(self) -> list[responses.TokenView]:
        """List the tokens in the local replica, oldest first, including recently revoked ones."""
        if self._state.is_standalone:
            return []
        records = (await self._wait_for_synced_collections()).view(API_TOKENS)
        now = self._now()
        return [
            record.to_token(id).view(now, "cluster", record.created_by)
            for id, record in sorted(records.items(), key=lambda item: (item[1].created, item[0]))
        ]

    async def has(self, id: str) -> bool:
        """Return whether the local replica has the token *id*."""
        return not self._state.is_standalone and id in (
            await self._wait_for_synced_collections()
        ).view(API_TOKENS)

    async def create(
        self,
        name: str,
        role: Role | str,
        ttl: float | None = None,
        resources: Iterable[str] = UNRESTRICTED,
        *,
        created_by: str,
    ) -> CreatedToken:
        """Create a cluster token. Raises TokenInvalidError or TokenLimitError."""
        now = self._now()
        token, created = token_policy.new_token(STATE_PREFIX, name, role, ttl, resources, now)
        collections = await self._require_node_is_voter("create a cluster token")
        records = collections.view(API_TOKENS)
        if sum(now < record.valid_until for record in records.values()) >= MAX_TOKENS:
            raise TokenLimitError(
                "cannot create a cluster token",
                why=f"the cluster already has {MAX_TOKENS} valid tokens",
                remedy="revoke some with `novacron token revoke --cluster`",
            )
        record = TokenRecord(
            name=token.name,
            role=token.role,
            resources=token.resources,
            created=now,
            created_by=created_by,
            hash=token.hash.hex(),
            expires=token.expires,
        )
        dead = [id for id, each in records.items() if each.valid_until < now - RETENTION_SECONDS]
        purged = map(API_TOKENS.delete, dead[:MAX_PURGED_PER_CREATE])
        await collections.commit([], [API_TOKENS.put(token.id, record), *purged])
        return created

    async def rotate(self, id: str, grace: float, ttl: float | None = None) -> CreatedToken:
        """Give a token a new secret; see :func:`token_policy.rotate_token`."""
        attempts: list[CreatedToken] = []

        def rotate_token_record(record: TokenRecord) -> TokenRecord:
            token, created = token_policy.rotate_token(
                STATE_PREFIX, record.to_token(id), grace, ttl, self._now()
            )
            attempts.append(created)
            return record.with_rotated_secret(token)

        await self._update_token_record("rotate", id, rotate_token_record)
        return attempts[-1]

    async def revoke(self, id: str) -> None:
        """Revoke a token. Idempotent. Raises TokenNotFoundError."""

        def mark_token_revoked(record: TokenRecord) -> TokenRecord:
            return record.model_copy(update={"revoked": record.revoked or self._now()})

        await self._update_token_record("revoke", id, mark_token_revoked)

    async def _update_token_record(
        self, verb: str, id: str, change: Callable[[TokenRecord], TokenRecord]
    ) -> None:
        not_found = TokenNotFoundError(
            f"cannot {verb} the token {id[:32]!r}",
            why="no node or cluster token has that id",
            remedy="list them with `novacron token list --cluster`",
        )

        def change_existing_token(record: TokenRecord | None) -> TokenRecord:
            if record is None:
                raise not_found
            return change(record)

        # A voter reads the cluster state, since the token may be newer than its replica.
        if self._state.is_standalone or not (
            await self.has(id) or (await self._wait_for_synced_collections()).is_voter()
        ):
            raise not_found
        collections = await self._require_node_is_voter(f"{verb} the cluster token {id}")
        await collections.update(API_TOKENS, id, change_existing_token)

    async def _require_node_is_voter(self, action: str) -> Collections:
        service = await self._state.service()
        if service.collections.is_voter():
            return service.collections
        voters = service.voter_list.current
        names = sorted(map(service.display_name, voters.nodes)) if voters else []
        raise VoterRequiredError(
            f"cannot {action} on this node",
            why="only a voter can change the cluster's tokens",
            remedy=f"run the command on a voter: {', '.join(names)}"
            if names
            else "this node has not reached a voter yet; see `novacron cluster status`",
        )
