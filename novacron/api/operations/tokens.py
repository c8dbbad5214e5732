"""Operations on tokens: the node's own, and the cluster's in PostgreSQL or in the shared state."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

import trio

from novacron.api.errors import NotSharedError
from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject
from novacron.errors import UnavailableError

if TYPE_CHECKING:
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.cluster.state_tokens import StateTokens
    from novacron.cluster.tokens import ClusterTokens


class Tokens(Group):
    forgiving = True

    @operation("token.list", "GET /tokens", action="token.read", answer="TokenList")
    async def all(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Every token of this node and of its cluster, the ones revoked lately included; never a
        secret. While the database is away, those of this node, and why there are no others."""
        own = self._services.security.tokens.list()
        answer: JsonObject = {"tokens": [token | {"scope": "node"} for token in own]}
        for store in (self._in_state, self._services.cluster_tokens):
            try:
                shared = await store.list() if store else []
            except UnavailableError as exc:
                answer["cluster_unavailable"] = str(exc)
            else:
                answer["tokens"] += [token | {"scope": "cluster"} for token in shared]
        return answer

    @operation("token.create", "POST /tokens", answer="CreatedToken", creates=True)
    async def create(self, caller: Caller, request: requests.TokenRequest) -> JsonObject:
        """Make a token. Its secret is in this answer and nowhere else."""
        in_database = self._services.cluster_tokens
        scope = request.scope or ("node" if in_database is None else "cluster")
        wanted = (request.name, request.role, request.ttl, request.resources)
        if scope == "node":
            own = self._services.security.tokens
            created = await trio.to_thread.run_sync(own.create_blocking, *wanted)
        elif shared := in_database or self._in_state:
            created = await shared.create(*wanted, created_by=str(caller))
        else:
            raise NotSharedError(
                "cannot create a cluster token",
                why="this node runs without the shared state, and shares no database",
                remedy="see `novacron health`, or create a token of this node",
                key="database.engine",
            )
        caller.target = created.id
        return {
            "id": created.id,
            "secret": created.secret,
            "role": request.role,
            "resources": request.resources,
            "scope": scope,
        }

    @operation("token.revoke", "DELETE /tokens/{id}", answer="RevokedToken")
    async def revoke(self, caller: Caller, request: requests.OfToken) -> JsonObject:
        """Make a token invalid: on this node from the next call on, on the others of its cluster
        as soon as they hear of it; with PostgreSQL, within security.cluster_token_seconds."""
        caller.target = id = request.id
        if shared := await self._cluster_store(id):
            await shared.revoke(id)
        else:
            await trio.to_thread.run_sync(self._services.security.tokens.revoke_blocking, id)
        return {"id": id, "state": "revoked", "scope": "cluster" if shared else "node"}

    @operation("token.rotate", "POST /tokens/{id}/rotate", answer="RotatedToken")
    async def rotate(self, caller: Caller, request: requests.RotationRequest) -> JsonObject:
        """Give a token, of this node or of its cluster, a new secret, which is in this answer and
        nowhere else. The old one is accepted until the grace is over, so that nobody is refused
        meanwhile."""
        caller.target = id = request.id
        if shared := await self._cluster_store(id):
            created = await shared.rotate(id, request.grace, request.ttl)
        else:
            rotate = self._services.security.tokens.rotate_blocking
            created = await trio.to_thread.run_sync(rotate, id, request.grace, request.ttl)
        return {"id": id, "secret": created.secret, "grace": request.grace}

    @cached_property
    def _in_state(self) -> StateTokens | None:
        from novacron.cluster.state_tokens import StateTokens

        return None if self._services.state is None else StateTokens(self._services.state)

    async def _cluster_store(self, id: str) -> ClusterTokens | StateTokens | None:
        """Where the token *id* is stored; None for this node's own file."""
        if self._services.security.tokens.find(id):
            return None
        in_database, in_state = self._services.cluster_tokens, self._in_state
        # A cluster that has added PostgreSQL keeps the tokens that it had.
        if in_state and (in_database is None or await in_state.has(id)):
            return in_state
        return in_database
