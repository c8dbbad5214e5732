"""Finds out who makes a call, from its token, its login, its cookie or its client certificate."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

import trio

from novacron.api.errors import UnauthenticatedError
from novacron.api.operations.operation import Services
from novacron.api.rest.call import ApiCall
from novacron.api.rest.router import Router
from novacron.api.web.sessions import BrowserSessions
from novacron.errors import DeniedError
from novacron.http.asgi import find_header, is_proxied
from novacron.security import Principal, Role
from novacron.security.access.policy import decide
from novacron.security.access.resources import is_member
from novacron.security.access.token_policy import LOGIN_PREFIX, MEMBER_PREFIX, STATE_PREFIX

if TYPE_CHECKING:
    from novacron.cluster.tokens.state_tokens import ClusterStateTokens


class Authenticator:
    def __init__(self, router: Router, services: Services) -> None:
        self._router = router
        self._services = services
        self._cluster_tokens = services.cluster_tokens
        self._security = services.security

    @cached_property
    def browser_sessions(self) -> BrowserSessions:
        """The store of the web page's cookie-based login sessions."""
        return BrowserSessions(self._services, self._router)

    @cached_property
    def _etcd_token_store(self) -> ClusterStateTokens | None:
        """The store of cluster-wide API tokens in etcd; None without the cluster state."""
        from novacron.cluster.tokens.state_tokens import ClusterStateTokens

        return None if self._services.state is None else ClusterStateTokens(self._services.state)

    async def authenticate(self, call: ApiCall) -> Principal:
        """Return the caller, and note its credential in *call*. Raises UnauthenticatedError."""
        header = find_header(call.scope["headers"], b"authorization")
        if header is None and find_header(call.scope["headers"], b"cookie"):
            header = self.browser_sessions.authorization(call.scope)
            call.by_cookie = header is not None
        if header is not None:
            scheme, _, secret = header.decode("latin-1").partition(" ")
            if scheme.lower() != "bearer":
                raise UnauthenticatedError(
                    "authentication failed",
                    why="the Authorization header does not use the Bearer scheme",
                    remedy="send Authorization: Bearer TOKEN",
                )
            call.credential = secret.strip()
            if call.credential.startswith(LOGIN_PREFIX):
                checks = self._services.use_logins().checks
                call.person = await checks.authenticate(call.credential, call.source)
                return call.person.strongest
            if secret.startswith("ncj_"):
                return await self._authenticate_join_token(secret.strip(), call.source)
            principal = self._security.tokens.authenticate(secret.strip())
            if is_of_member := call.credential.startswith(MEMBER_PREFIX):
                of_members = self._services.use_logins().tokens
                principal = await of_members.authenticate(call.credential, call.source)
            elif principal is None:
                in_state = secret.lstrip().startswith(STATE_PREFIX)
                if shared := self._etcd_token_store if in_state else self._cluster_tokens:
                    principal = await shared.authenticate(secret.strip(), call.source)
            if principal is None:
                raise UnauthenticatedError(
                    "authentication failed",
                    why="the token is unknown, has expired or was revoked",
                    remedy="create a token with `novacron token create`",
                )
            if is_member(principal.resources) and not is_of_member:
                from novacron.api.operations.project_records import ProjectRecords

                return await ProjectRecords(self._services).check_token(principal)
            return principal
        certificate: bytes | None = call.scope["state"].get("client_certificate")
        if certificate is not None:
            if is_proxied(call.scope):
                # The certificate is the proxy's: all its clients would get node rights.
                raise UnauthenticatedError(
                    "authentication failed",
                    why="client certificates are not accepted through a reverse proxy",
                    remedy="send Authorization: Bearer TOKEN, or connect directly from an address "
                    "that is not in api.trusted_proxies",
                )
            try:
                # In a thread: the first call imports the X.509 library.
                peer = await trio.to_thread.run_sync(
                    self._security.certificates.identify, certificate
                )
            except DeniedError as exc:
                raise UnauthenticatedError(
                    "authentication failed", why=f"client certificate rejected: {exc.why}"
                ) from exc
            return Principal("certificate", peer.node_id, Role.NODE)
        raise UnauthenticatedError(
            "authentication failed",
            why="the request has neither a token nor a client certificate",
            remedy="send Authorization: Bearer TOKEN; create a token with `novacron token create`",
        )

    async def recheck_token(self, call: ApiCall, action: str) -> None:
        """Raise UnauthenticatedError if a stream must end. A member's token may have lost a role."""
        now = await self.authenticate(call)
        if not decide(now, action, open_to_members=call.open_to_members).allowed:
            raise UnauthenticatedError(
                "the stream was closed",
                why=f"the token now has only the role {now.role}, as has the member who created it",
                remedy="have a member with a higher role create a new token",
            )

    async def _authenticate_join_token(self, secret: str, source: str) -> Principal:
        if self._services.trust is not None:
            await self._services.trust.fetch_join_token(secret, source)
        try:
            return self._security.join_tokens.authenticate(secret)
        except DeniedError as exc:
            raise UnauthenticatedError(exc.what, why=exc.why, remedy=exc.remedy) from exc
