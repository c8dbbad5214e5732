"""Operations on API tokens: the node's own, the cluster's, and those of a project's members."""

from __future__ import annotations

from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.errors import ForbiddenError, NotSharedError
from novacron.api.operations.operation import Group, Response, closed, members, operation
from novacron.errors import UnavailableError
from novacron.security.access.resources import check_patterns, projects_in
from novacron.security.access.roles import Role
from novacron.security.access.token_policy import CreatedToken
from novacron.vm.errors import VmConflictError
from novacron.vm.versions import MEMBER_TOKENS_SPEC_VERSION

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron import responses
    from novacron.api.logins.member_tokens import MemberTokens
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.created_tokens import CreatedTokens
    from novacron.api.operations.login_requests import OfUser
    from novacron.api.operations.token_requests import CreateOwnToken
    from novacron.api.operations.token_stores import TokenStores

RELAYED_IF_NEEDED: Final = frozenset({"token.create", "token.revoke", "token.rotate"})
"""Their handlers pass them to a voter, but only for a token in the cluster state."""
MAX_AUDITED_IDS: Final = 50


class _TokenGroup(Group):
    @cached_property
    def _stores(self) -> TokenStores:
        from novacron.api.operations.token_stores import TokenStores

        return TokenStores(self._services)


class Tokens(_TokenGroup):
    forgiving = True

    @operation("token.list", "GET /tokens", action="token.read")
    @closed(shows="tokens")
    async def list_tokens(self, caller: Caller, request: requests.Nothing) -> responses.TokenList:
        """List node and cluster tokens, including recently revoked ones, without their secrets. If
        the database is unavailable, returns the node's tokens and the reason."""
        response: responses.TokenList = {"tokens": [*self._services.security.tokens.views()]}
        for store in self._stores.of_cluster():
            try:
                response["tokens"] += await store.list()
            except UnavailableError as exc:
                response["cluster_unavailable"] = str(exc)
        return response

    @operation("token.read", "GET /tokens/{id}", forgiving=False)
    @closed()
    async def view(self, caller: Caller, request: requests.OfToken) -> responses.TokenView:
        """Get one token of this node or of the cluster, also a recently revoked one."""
        from novacron.api.operations.single_items import pick_token

        if shared := await self._stores.holding(request.id):
            return pick_token(await shared.list(), request.id)
        return pick_token(self._services.security.tokens.views(), request.id)

    @operation("token.create", "POST /tokens", creates=True)
    @closed()
    async def create(
        self, caller: Caller, request: requests.TokenRequest
    ) -> responses.CreatedToken:
        """Create an API token. Its secret is returned only in this response."""
        in_database = self._stores.in_database
        scope = request.scope or ("node" if in_database is None else "cluster")
        is_in_state = scope == "cluster" and in_database is None
        relayed = await self._at_voter("token.create", request, caller) if is_in_state else None
        created = _secret_in(relayed) if relayed else await self._create(caller, request, scope)
        caller.target = created.id
        return {
            "id": created.id,
            "secret": created.secret,
            "role": request.role,
            "resources": request.resources,
            "scope": scope,
        }

    async def _create(
        self, caller: Caller, request: requests.TokenRequest, scope: str
    ) -> CreatedToken:
        resources = request.resources
        if projects_in(resources):
            from novacron.api.operations.project_records import ProjectRecords

            resources = await ProjectRecords(self._services).stamp(check_patterns(resources))
        token_args = (request.name, request.role, request.ttl, resources)
        creator = f"{caller.principal.kind}:{caller.principal.name}"
        if scope == "node":
            create = partial(self._services.security.tokens.create_blocking, created_by=creator)
            created = await trio.to_thread.run_sync(create, *token_args)
        elif shared := self._stores.in_database or self._stores.in_state:
            created = await shared.create(*token_args, created_by=creator)
        else:
            raise NotSharedError(
                "cannot create a cluster token",
                why="this node has neither the cluster state nor a shared database",
                remedy="check `novacron health`, or create a token with the scope node",
                key="database.engine",
            )
        return created

    @operation("token.revoke", "DELETE /tokens/{id}")
    @closed()
    async def revoke(self, caller: Caller, request: requests.OfToken) -> responses.RevokedToken:
        """Revoke a token, immediately on this node and on the others once they are notified. With
        PostgreSQL, that takes at most security.cluster_token_seconds."""
        caller.target = id = request.id
        shared = await self._stores.holding(id)
        is_in_state = shared is not None and shared is not self._stores.in_database
        if not (is_in_state and await self._at_voter("token.revoke", request, caller)):
            await self._stores.revoke(id)
        return {"id": id, "state": "revoked", "scope": "cluster" if shared else "node"}

    @operation("token.rotate", "POST /tokens/{id}/rotate")
    @closed()
    async def rotate(
        self, caller: Caller, request: requests.RotationRequest
    ) -> responses.RotatedToken:
        """Give a node or cluster token a new secret, which is returned only in this response. The
        old secret is accepted until the grace period ends, so clients are not interrupted."""
        caller.target = id = request.id
        shared = await self._stores.holding(id)
        is_in_state = shared is not None and shared is not self._stores.in_database
        if is_in_state and (relayed := await self._at_voter("token.rotate", request, caller)):
            created = _secret_in(relayed)
        elif shared is None:
            rotate = self._services.security.tokens.rotate_blocking
            created = await trio.to_thread.run_sync(rotate, id, request.grace, request.ttl)
        else:
            created = await shared.rotate(id, request.grace, request.ttl)
        return {"id": id, "secret": created.secret, "grace": request.grace}

    async def _at_voter(self, name: str, request: BaseModel, caller: Caller) -> Response | None:
        """Return a voter's response, or None if this node is to serve the call."""
        state = self._services.state
        if caller.via or state is None or state.is_standalone or self._services.logins is None:
            return None
        return await self._services.use_logins().relay.call(name, request, caller, first=False)


def _secret_in(relayed: Response) -> CreatedToken:
    return CreatedToken(str(relayed["id"]), str(relayed["secret"]))


class OwnTokens(Group):
    @operation("account.token.list", "GET /account/tokens", action="account.token.read")
    @members(shows="all")
    async def list_own(self, caller: Caller, request: requests.Nothing) -> responses.TokenList:
        """List the tokens that the logged-in person has created for their projects."""
        if caller.person is None:
            return {"tokens": []}
        tokens = await self._tokens.list(caller.person.name)
        return {"tokens": tokens, "max_ttl": self._tokens.max_ttl(caller.person.name)}

    @operation("account.token.read", "GET /account/tokens/{id}")
    @members("id", shows="all")
    async def view_own(self, caller: Caller, request: requests.OfToken) -> responses.TokenView:
        """Get one token that the logged-in person has created."""
        from novacron.api.operations.single_items import pick_token

        tokens = await self._tokens.list(caller.person.name) if caller.person else []
        return pick_token(tokens, request.id)

    @operation("account.token.create", "POST /account/tokens", creates=True, at_voter="first")
    @members("project:own-project name role ttl", shows="all")
    async def create_own(self, caller: Caller, request: CreateOwnToken) -> responses.CreatedToken:
        """Create a token for a project of the logged-in person. It works on every node, and only
        for as long and as far as their own role does. Its secret is returned only in this response."""
        owner = _owner(caller, "creating a token")
        await self._check_releases()
        created, view = await self._tokens.create(
            owner, request.project, request.name, Role(request.role), request.ttl
        )
        caller.target = created.id
        caller.facts.update(project=request.project, role=request.role)
        return {
            "id": created.id,
            "secret": created.secret,
            "role": view["role"],
            "resources": view["resources"],
            "scope": "cluster",
            "expires": view["expires"],
        }

    @operation("account.token.rotate", "POST /account/tokens/{id}/rotate", at_voter="any")
    @members("id grace ttl", shows="all")
    async def rotate_own(
        self, caller: Caller, request: requests.RotationRequest
    ) -> responses.RotatedToken:
        """Give one's own token a new secret, which is returned only in this response. The old one
        is accepted until the grace period ends."""
        caller.target = id = request.id
        owner = _owner(caller, "rotating a token")
        created = await self._tokens.rotate(id, request.grace, request.ttl, owner)
        return {"id": id, "secret": created.secret, "grace": request.grace}

    @operation("account.token.revoke", "DELETE /account/tokens/{id}", at_voter="any")
    @members("id", shows="all")
    async def revoke_own(self, caller: Caller, request: requests.OfToken) -> responses.RevokedToken:
        """Revoke one's own token. Its open streams end too."""
        caller.target = request.id
        await self._tokens.revoke(request.id, _owner(caller, "revoking a token"))
        return {"id": request.id, "state": "revoked", "scope": "cluster"}

    @property
    def _tokens(self) -> MemberTokens:
        return self._services.use_logins().tokens

    async def _check_releases(self) -> None:
        """An earlier release would reject the token, and as a voter not record its end."""
        if older := await self._services.older_nodes(MEMBER_TOKENS_SPEC_VERSION):
            raise VmConflictError(
                "cannot create the token",
                why=f"the release on {', '.join(older)} does not know the tokens of members",
                remedy="ask an administrator to upgrade all nodes, or to create a token for the project",
            )


def _owner(caller: Caller, doing: str) -> str:
    """A token that could create or rotate one would survive its own revocation."""
    if caller.person is None:
        raise ForbiddenError(
            f"{doing} is not allowed",
            why="a project's tokens are managed by a person who is logged in, not by a token",
            remedy="log in with your user name, or ask an administrator",
        )
    return caller.person.name


class UserTokens(_TokenGroup):
    @operation("user.token.list", "GET /users/{user}/tokens", action="token.read")
    @closed()
    async def list_created(self, caller: Caller, request: OfUser) -> responses.UserTokens:
        """List the valid tokens that a user has created, or that one of those has, in the cluster
        and on all nodes. The user need no longer exist."""
        return await self._search().find(request.user)

    @operation(
        "user.token.revoke", "DELETE /users/{user}/tokens", action="token.revoke", at_voter="any"
    )
    @closed()
    async def revoke_created(self, caller: Caller, request: OfUser) -> responses.UserTokens:
        """Revoke the tokens that a user has created, or that one of those has. A token that is
        still active in the response could not be revoked. Safe to repeat."""
        caller.target = f"user:{request.user}"
        return await self.left_by(caller, request.user, revoke=True)

    async def left_by(self, caller: Caller, user: str, *, revoke: bool) -> responses.UserTokens:
        """Return the tokens that *user* has created, and with *revoke* revoke them."""
        if not revoke:
            return await self._search().find(user)
        found = await self._search().revoke(
            user, f"{caller.principal.kind}:{caller.principal.name}"
        )
        revoked = [one["id"] for one in found["tokens"] if one["state"] == "revoked"]
        caller.facts.update(revoked_tokens=revoked[:MAX_AUDITED_IDS], revoked_count=len(revoked))
        return found

    def _search(self) -> CreatedTokens:
        from novacron.api.operations.created_tokens import CreatedTokens

        return CreatedTokens(self._services, self._stores)
