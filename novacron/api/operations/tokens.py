"""Operations on API tokens: the node's own, and cluster tokens in PostgreSQL or etcd."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

import trio

from novacron.api.errors import NotSharedError
from novacron.api.operations.operation import Group, closed, operation
from novacron.errors import UnavailableError
from novacron.security.access.resources import check_patterns, projects_in

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.cluster.tokens.component import ClusterTokens
    from novacron.cluster.tokens.state_tokens import ClusterStateTokens


class Tokens(Group):
    forgiving = True

    @operation("token.list", "GET /tokens", action="token.read")
    @closed(shows="tokens")
    async def list_tokens(self, caller: Caller, request: requests.Nothing) -> responses.TokenList:
        """List node and cluster tokens, including recently revoked ones, without their secrets. If
        the database is unavailable, returns the node's tokens and the reason."""
        response: responses.TokenList = {"tokens": [*self._services.security.tokens.views()]}
        for store in (self._etcd_token_store, self._services.cluster_tokens):
            try:
                response["tokens"] += await store.list() if store else []
            except UnavailableError as exc:
                response["cluster_unavailable"] = str(exc)
        return response

    @operation("token.create", "POST /tokens", creates=True)
    @closed()
    async def create(
        self, caller: Caller, request: requests.TokenRequest
    ) -> responses.CreatedToken:
        """Create an API token. Its secret is returned only in this response."""
        in_database = self._services.cluster_tokens
        scope = request.scope or ("node" if in_database is None else "cluster")
        resources = request.resources
        if projects_in(resources):
            from novacron.api.operations.project_records import ProjectRecords

            resources = await ProjectRecords(self._services).stamp(check_patterns(resources))
        token_args = (request.name, request.role, request.ttl, resources)
        if scope == "node":
            own = self._services.security.tokens
            created = await trio.to_thread.run_sync(own.create_blocking, *token_args)
        elif shared := in_database or self._etcd_token_store:
            created = await shared.create(*token_args, created_by=str(caller))
        else:
            raise NotSharedError(
                "cannot create a cluster token",
                why="this node has neither the cluster state nor a shared database",
                remedy="check `novacron health`, or create a token with the scope node",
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

    @operation("token.revoke", "DELETE /tokens/{id}")
    @closed()
    async def revoke(self, caller: Caller, request: requests.OfToken) -> responses.RevokedToken:
        """Revoke a token, immediately on this node and on the others once they are notified. With
        PostgreSQL, that takes at most security.cluster_token_seconds."""
        caller.target = id = request.id
        if shared := await self._cluster_store(id):
            await shared.revoke(id)
        else:
            await trio.to_thread.run_sync(self._services.security.tokens.revoke_blocking, id)
        return {"id": id, "state": "revoked", "scope": "cluster" if shared else "node"}

    @operation("token.rotate", "POST /tokens/{id}/rotate")
    @closed()
    async def rotate(
        self, caller: Caller, request: requests.RotationRequest
    ) -> responses.RotatedToken:
        """Give a node or cluster token a new secret, which is returned only in this response. The
        old secret is accepted until the grace period ends, so clients are not interrupted."""
        caller.target = id = request.id
        if shared := await self._cluster_store(id):
            created = await shared.rotate(id, request.grace, request.ttl)
        else:
            rotate = self._services.security.tokens.rotate_blocking
            created = await trio.to_thread.run_sync(rotate, id, request.grace, request.ttl)
        return {"id": id, "secret": created.secret, "grace": request.grace}

    @cached_property
    def _etcd_token_store(self) -> ClusterStateTokens | None:
        """The store of cluster-wide API tokens in etcd; None without the cluster state."""
        from novacron.cluster.tokens.state_tokens import ClusterStateTokens

        return None if self._services.state is None else ClusterStateTokens(self._services.state)

    async def _cluster_store(self, id: str) -> ClusterTokens | ClusterStateTokens | None:
        """Return the cluster store that holds the token *id*, or None for a node token."""
        if self._services.security.tokens.find_by_id(id):
            return None
        in_database, in_state = self._services.cluster_tokens, self._etcd_token_store
        # Tokens created before the cluster added PostgreSQL stay in the cluster state.
        if in_state and (in_database is None or await in_state.has(id)):
            return in_state
        return in_database
