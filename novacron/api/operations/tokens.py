"""Operations on tokens: the node's own and, where nodes share a database, the cluster's."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from novacron.api.errors import NotSharedError
from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject
from novacron.errors import UnavailableError

if TYPE_CHECKING:
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.cluster.tokens import ClusterTokens


class Tokens(Group):
    forgiving = True

    @operation("token.list", "GET /tokens", action="token.read", answer="TokenList")
    async def all(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Every token of this node and of its cluster, the ones revoked lately included; never a
        secret. While the database is away, those of this node, and why there are no others."""
        own = self._services.security.tokens.list()
        answer: JsonObject = {"tokens": [token | {"scope": "node"} for token in own]}
        if self._services.cluster_tokens is not None:
            try:
                shared = await self._services.cluster_tokens.list()
            except UnavailableError as exc:
                answer["cluster_unavailable"] = str(exc)
            else:
                answer["tokens"] += [token | {"scope": "cluster"} for token in shared]
        return answer

    @operation("token.create", "POST /tokens", answer="CreatedToken", creates=True)
    async def create(self, caller: Caller, request: requests.TokenRequest) -> JsonObject:
        """Make a token. Its secret is in this answer and nowhere else."""
        shared = self._services.cluster_tokens
        scope = request.scope or ("node" if shared is None else "cluster")
        wanted = (request.name, request.role, request.ttl, request.resources)
        if scope == "node":
            own = self._services.security.tokens
            created = await trio.to_thread.run_sync(own.create_blocking, *wanted)
        elif shared is not None:
            created = await shared.create(*wanted, created_by=str(caller))
        else:
            raise NotSharedError(
                "there are no tokens of a cluster",
                why="this node shares no database with others",
                remedy="set database.engine to postgresql, or make a token of this node",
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
        within security.cluster_token_seconds at the latest."""
        caller.target = id = request.id
        if shared := self._cluster_store(id):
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
        if shared := self._cluster_store(id):
            created = await shared.rotate(id, request.grace, request.ttl)
        else:
            rotate = self._services.security.tokens.rotate_blocking
            created = await trio.to_thread.run_sync(rotate, id, request.grace, request.ttl)
        return {"id": id, "secret": created.secret, "grace": request.grace}

    def _cluster_store(self, id: str) -> ClusterTokens | None:
        """The cluster's tokens, unless *id* is one of this node's own or there is no cluster."""
        return None if self._services.security.tokens.find(id) else self._services.cluster_tokens
