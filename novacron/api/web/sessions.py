"""Browser sessions: a cookie that stands in for an API token or a login, revalidated on every call.

Cookies go to all ports of a host, even guests', so each is random, short-lived and address-bound.
A token's session is in this node's memory. A person's cookie is the secret of a login that is made
for one address and page, so it works on every node.
"""

from __future__ import annotations

import contextlib
import logging
import secrets
from typing import TYPE_CHECKING

import trio
from cachetools import TTLCache

from novacron.api.errors import MethodError, UnauthenticatedError
from novacron.api.rest.call import PREFIX
from novacron.errors import NovaCronError
from novacron.http.asgi import Receive, Scope, Send, find_header, respond_json
from novacron.pacing import clock
from novacron.pacing.rates import address_key
from novacron.record import Record
from novacron.security.access.token_policy import LOGIN_PREFIX

if TYPE_CHECKING:
    from novacron.api.logins.person import Person
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Services
    from novacron.api.rest.router import Router

log = logging.getLogger("novacron.api")

SESSION_LIFETIME_SECONDS = 12 * 3600
MAX_SESSIONS_PER_TOKEN = 32  # Beyond this, the token's oldest session ends.
MAX_SESSIONS = 8192


class _Login(Record):
    authorization: bytes
    origin: str  # Of the login page: a cross-origin login needs a CORS preflight, which is refused.


class BrowserSessions:
    """Browser sessions. Those of tokens contain them, so are only in memory and end on restart."""

    def __init__(self, services: Services, router: Router) -> None:
        # Nodes behind one host name, e.g. tunnels, must not overwrite each other's cookie.
        self._cookie = f"novacron-{services.identity.node_id[:8]}"
        self._services = services
        self._router = router
        self._open: TTLCache[tuple[str, str], _Login] = TTLCache(
            MAX_SESSIONS, SESSION_LIFETIME_SECONDS, trio.current_time
        )

    def authorization(self, scope: Scope) -> bytes | None:
        """Return the Authorization header that the request's session cookie stands for, if any."""
        login = self._open.get(self._session_key_from_cookie(scope))
        if login is not None:
            return login.authorization
        secret = _cookie_value(scope, _login_cookie_name(scope))
        return f"Bearer {secret}".encode("latin-1") if secret.startswith(LOGIN_PREFIX) else None

    def origin(self, scope: Scope, person: Person | None) -> str:
        """Return the origin of the page that opened the session; empty for a non-browser client."""
        login = self._open.get(self._session_key_from_cookie(scope))
        return login.origin if login else person.login.origin if person else ""

    def end_session(self, scope: Scope) -> None:
        self._open.pop(self._session_key_from_cookie(scope), None)

    async def send_status(self, scope: Scope, send: Send) -> None:
        """Respond with whether the browser is logged in, without auditing a denial if it is not."""
        is_open = self._session_key_from_cookie(scope) in self._open
        if not is_open and (secret := _cookie_value(scope, _login_cookie_name(scope))):
            # Also without a quorum, the page must get to its form, where a token still works.
            with contextlib.suppress(NovaCronError):
                checks = self._services.use_logins().checks
                is_open = bool(await checks.authenticate(secret, _client_address(scope)))
        await respond_json(send, 200, {"open": is_open})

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
        caller: Caller = scope["state"]["caller"]
        await self._services.security.audit.append(
            action="session.open" if token else "session.close",
            actor=str(caller),
            target="web",
            outcome="success",
            source=_client_address(scope),
            details={"request": scope["state"]["request_id"]},
        )
        origin = (find_header(scope["headers"], b"origin") or b"").decode("latin-1").lower()[:300]
        # A login that was not made for a page is treated like a token.
        page_login = caller.person.login if caller.person and caller.person.login.origin else None
        name = self._cookie if page_login is None else _login_cookie_name(scope)
        if not token:
            cookies = {name: ("", 0)}
            if page_login is not None:
                await self._revoke_own_login(scope)
        elif page_login is not None:
            cookies = {name: (caller.credential, int(page_login.expires_at - clock.wall()))}
        else:
            value = self._create_session(token, _client_address(scope), origin)
            cookies = {name: (value, SESSION_LIFETIME_SECONDS)}
        if _cookie_value(scope, earlier := _login_cookie_name(scope)):
            # Otherwise the earlier person would be back once the token's session has ended.
            cookies.setdefault(earlier, ("", 0))
        # Without Path, it is the directory of the URL that the browser asked for (RFC 6265 5.1.4):
        # /api/v1 below whatever prefix a proxy has, also one that it strips.
        flags = "HttpOnly; SameSite=Strict"
        # The origin reveals TLS at a proxy that is not trusted.
        if scope["scheme"] == "https" or origin.startswith("https:"):
            flags += "; Secure"
        headers = [
            (b"set-cookie", f"{name}={value}; Max-Age={seconds}; {flags}".encode())
            for name, (value, seconds) in cookies.items()
        ]
        await respond_json(send, 200, {"open": bool(token)}, headers)

    async def _revoke_own_login(self, scope: Scope) -> None:
        revoke, in_path = self._router.find("DELETE", f"{PREFIX}/logins/current")
        request = revoke.request_record().model_validate(in_path)
        try:
            await self._router.perform(revoke, request, "", scope["state"])
        except NovaCronError as exc:
            # The browser still forgets the cookie, which is the only copy of the secret.
            log.warning("cannot revoke the login of a browser that logs out: %s", exc)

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
        return _cookie_value(scope, self._cookie), address_key(_client_address(scope))


def _login_cookie_name(scope: Scope) -> str:
    """Return a name that all nodes behind one proxy share, but not the ports of one host."""
    host = (find_header(scope["headers"], b"host") or b"").decode("latin-1")
    port = host.rpartition(":")[2]
    return f"novacron-login-{port}" if port.isascii() and port.isdigit() else "novacron-login"


def _cookie_value(scope: Scope, wanted: str) -> str:
    # http.cookies drops all cookies if another program on this host set a malformed one.
    text = b";".join(value for name, value in scope["headers"] if name == b"cookie")
    pairs = (pair.strip().partition("=") for pair in text.decode("latin-1").split(";"))
    return next((value for name, _, value in pairs if name == wanted), "")


def _client_address(scope: Scope) -> str:
    return str(scope["client"][0]) if scope.get("client") else ""
