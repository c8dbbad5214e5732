"""Logins of browsers: a cookie that stands for a token.

Browsers send a cookie to every port of a host, also to one that a guest publishes. So the cookie is not the
token but a random number, which is good from one address and for some hours. The gate judges the token behind
it anew at each call.
"""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING

import trio
from cachetools import TTLCache

from novacron.api.errors import MethodError, UnauthenticatedError
from novacron.http.asgi import Receive, Scope, Send, find_header, respond_json
from novacron.rates import address_key
from novacron.record import Record

if TYPE_CHECKING:
    from novacron.security.audit.log import AuditLog

LIFETIME = 12 * 3600
"""Seconds from a login to the next."""
PER_TOKEN = 32
"""Sessions of one token; one more ends the oldest."""
MOST = 8192


class _Login(Record):
    authorization: bytes
    origin: str
    """Of the page that logged in, which had the token. No page of another origin can log in: browsers send
    ``Authorization`` elsewhere only after a CORS preflight, and the node allows none."""


class Sessions:
    """Kept in memory alone, since they hold tokens: a restart of the node ends them."""

    def __init__(self, node_id: str, audit: AuditLog) -> None:
        # Nodes behind one host name, as through tunnels, must not replace each other's cookie.
        self._cookie = f"novacron-{node_id[:8]}"
        self._audit = audit
        self._open: TTLCache[tuple[str, str], _Login] = TTLCache(MOST, LIFETIME, trio.current_time)

    def authorization(self, scope: Scope) -> bytes | None:
        """The header Authorization that the request's cookie stands for, if any."""
        login = self._open.get(self._key(scope))
        return login.authorization if login else None

    def origin(self, scope: Scope) -> str:
        """The origin of the page that got the request's cookie; empty if a program did."""
        login = self._open.get(self._key(scope))
        return login.origin if login else ""

    def end(self, scope: Scope) -> None:
        self._open.pop(self._key(scope), None)

    async def tell(self, scope: Scope, send: Send) -> None:
        """Say whether the browser is logged in. Finding out by a call would be a denial on record."""
        await respond_json(send, 200, {"open": self.authorization(scope) is not None})

    async def answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Log a caller whom the gate has let through in (POST) or out (DELETE)."""
        method = scope["method"]
        if method not in ("POST", "DELETE"):
            raise MethodError(
                f"a session does not take {method[:16]}", allowed="DELETE, GET, HEAD, POST"
            )
        token = find_header(scope["headers"], b"authorization") if method == "POST" else b""
        if token is None:
            raise UnauthenticatedError(
                "a login needs a token", remedy="send Authorization: Bearer TOKEN"
            )
        self.end(scope)
        await self._audit.append(
            action="session.open" if token else "session.close",
            actor=str(scope["state"]["caller"]),
            target="web",
            outcome="success",
            source=_source(scope),
            details={"request": scope["state"]["request_id"]},
        )
        origin = (find_header(scope["headers"], b"origin") or b"").decode("latin-1").lower()[:300]
        value = self._begin(token, _source(scope), origin) if token else ""
        cookie = f"{self._cookie}={value}; Max-Age={LIFETIME if token else 0}"
        # Without Path, it is the directory of the URL that the browser asked for (RFC 6265 5.1.4):
        # /api/v1 below whatever prefix a proxy has, also one that it strips.
        cookie += "; HttpOnly; SameSite=Strict"
        # The origin reveals TLS at a proxy that is not trusted.
        if scope["scheme"] == "https" or origin.startswith("https:"):
            cookie += "; Secure"
        await respond_json(send, 200, {"open": bool(token)}, [(b"set-cookie", cookie.encode())])

    def _begin(self, header: bytes, source: str, origin: str) -> str:
        # In one spelling, or each would have an allowance of its own.
        token = b"Bearer " + header.decode("latin-1").split()[-1].encode("latin-1")
        logins = ((key, self._open.get(key)) for key in list(self._open))
        same = [key for key, login in logins if login and login.authorization == token]
        if len(same) >= PER_TOKEN:
            self._open.pop(same[0], None)
        value = secrets.token_urlsafe(32)
        self._open[value, address_key(source)] = _Login(token, origin)
        return value

    def _key(self, scope: Scope) -> tuple[str, str]:
        # Not by http.cookies, which drops all of them if another program on this host has set an odd one.
        text = b";".join(value for name, value in scope["headers"] if name == b"cookie")
        pairs = (pair.strip().partition("=") for pair in text.decode("latin-1").split(";"))
        value = next((value for name, _, value in pairs if name == self._cookie), "")
        return value, address_key(_source(scope))


def _source(scope: Scope) -> str:
    return str(scope["client"][0]) if scope.get("client") else ""
