"""Browser sessions: a cookie that stands in for an API token, revalidated on every call.

Cookies go to all ports of a host, even guests', so each is random, short-lived and address-bound.
"""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING

import trio
from cachetools import TTLCache

from novacron.api.errors import MethodError, UnauthenticatedError
from novacron.http.asgi import Receive, Scope, Send, find_header, respond_json
from novacron.pacing.rates import address_key
from novacron.record import Record

if TYPE_CHECKING:
    from novacron.security.audit.log import AuditLog

SESSION_LIFETIME_SECONDS = 12 * 3600
MAX_SESSIONS_PER_TOKEN = 32  # Beyond this, the token's oldest session ends.
MAX_SESSIONS = 8192


class _Login(Record):
    authorization: bytes
    origin: str  # Of the login page: a cross-origin login needs a CORS preflight, which is refused.


class BrowserSessions:
    """Browser sessions. They contain tokens, so they are only in memory and end on restart."""

    def __init__(self, node_id: str, audit: AuditLog) -> None:
        # Nodes behind one host name, e.g. tunnels, must not overwrite each other's cookie.
        self._cookie = f"novacron-{node_id[:8]}"
        self._audit = audit
        self._open: TTLCache[tuple[str, str], _Login] = TTLCache(
            MAX_SESSIONS, SESSION_LIFETIME_SECONDS, trio.current_time
        )

    def authorization(self, scope: Scope) -> bytes | None:
        """Return the Authorization header that the request's session cookie stands for, if any."""
        login = self._open.get(self._session_key_from_cookie(scope))
        return login.authorization if login else None

    def origin(self, scope: Scope) -> str:
        """Return the origin of the page that opened the session; empty for a non-browser client."""
        login = self._open.get(self._session_key_from_cookie(scope))
        return login.origin if login else ""

    def end_session(self, scope: Scope) -> None:
        self._open.pop(self._session_key_from_cookie(scope), None)

    async def send_status(self, scope: Scope, send: Send) -> None:
        """Respond with whether the browser is logged in, without auditing a denial if it is not."""
        await respond_json(send, 200, {"open": self.authorization(scope) is not None})

    async def handle_request(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Log an authorised caller in (POST) or out (DELETE)."""
        method = scope["method"]
        if method not in ("POST", "DELETE"):
            raise MethodError(
                f"method {method[:16]} is not allowed for a browser session",
                allowed="DELETE, GET, HEAD, POST",
            )
        token = find_header(scope["headers"], b"authorization") if method == "POST" else b""
        if token is None:
            raise UnauthenticatedError(
                "logging in requires a token", remedy="send Authorization: Bearer TOKEN"
            )
        self.end_session(scope)
        await self._audit.append(
            action="session.open" if token else "session.close",
            actor=str(scope["state"]["caller"]),
            target="web",
            outcome="success",
            source=_client_address(scope),
            details={"request": scope["state"]["request_id"]},
        )
        origin = (find_header(scope["headers"], b"origin") or b"").decode("latin-1").lower()[:300]
        value = self._create_session(token, _client_address(scope), origin) if token else ""
        cookie = f"{self._cookie}={value}; Max-Age={SESSION_LIFETIME_SECONDS if token else 0}"
        # Without Path, it is the directory of the URL that the browser asked for (RFC 6265 5.1.4):
        # /api/v1 below whatever prefix a proxy has, also one that it strips.
        cookie += "; HttpOnly; SameSite=Strict"
        # The origin reveals TLS at a proxy that is not trusted.
        if scope["scheme"] == "https" or origin.startswith("https:"):
            cookie += "; Secure"
        await respond_json(send, 200, {"open": bool(token)}, [(b"set-cookie", cookie.encode())])

    def _create_session(self, header: bytes, source: str, origin: str) -> str:
        # Normalised, so that each spelling of a token does not get its own session limit.
        token = b"Bearer " + header.decode("latin-1").split()[-1].encode("latin-1")
        logins = ((key, self._open.get(key)) for key in list(self._open))
        same = [key for key, login in logins if login and login.authorization == token]
        if len(same) >= MAX_SESSIONS_PER_TOKEN:
            self._open.pop(same[0], None)
        value = secrets.token_urlsafe(32)
        self._open[value, address_key(source)] = _Login(token, origin)
        return value

    def _session_key_from_cookie(self, scope: Scope) -> tuple[str, str]:
        """Return the browser login cookie's value and the client address key, to look up a login."""
        # http.cookies drops all cookies if another program on this host set a malformed one.
        text = b";".join(value for name, value in scope["headers"] if name == b"cookie")
        pairs = (pair.strip().partition("=") for pair in text.decode("latin-1").split(";"))
        value = next((value for name, _, value in pairs if name == self._cookie), "")
        return value, address_key(_client_address(scope))


def _client_address(scope: Scope) -> str:
    return str(scope["client"][0]) if scope.get("client") else ""
