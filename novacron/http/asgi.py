"""The ASGI types this project speaks, and answers made without a framework."""

from __future__ import annotations

import json
import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping, MutableMapping
from typing import Any

from novacron.address import host_of, join_address

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
AsgiApp = Callable[[Scope, Receive, Send], Awaitable[None]]
Headers = Iterable[tuple[bytes, bytes]]

SECURITY_HEADERS: tuple[tuple[bytes, bytes], ...] = (
    (b"cache-control", b"no-store"),
    # Answers are data. A browser that is tricked into opening one must not sniff a type, run
    # anything it holds, frame it, or tell another site where it came from.
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
    (b"x-content-type-options", b"nosniff"),
    (b"x-frame-options", b"DENY"),
    (b"referrer-policy", b"no-referrer"),
    (b"cross-origin-resource-policy", b"same-origin"),
)
"""On every answer; after the OWASP REST Security Cheat Sheet."""


def find_header(headers: Headers, name: bytes) -> bytes | None:
    """The first value of header *name* (lower case), or None."""
    for key, value in headers:
        if key.lower() == name:
            return value
    return None


def wants_websocket(headers: Headers) -> bool:
    """Whether a request with these *headers* asks to go on as a WebSocket."""
    upgrade = find_header(headers, b"upgrade") or b""
    connection = find_header(headers, b"connection") or b""
    return upgrade.strip().lower() == b"websocket" and b"upgrade" in [
        token.strip() for token in connection.lower().split(b",")
    ]


def is_encrypted(scope: Scope) -> bool:
    """Whether the request had TLS all the way: to a trusted proxy, if any, and to this listener."""
    return bool(scope["scheme"] == scope["state"].get("proxy_scheme", "https") == "https")


def is_proxied(scope: Scope) -> bool:
    """Whether the peer is a trusted proxy, or says that it is a proxy. Only for withholding rights."""
    marks = (b"x-forwarded-for", b"x-real-ip", b"forwarded", b"via")
    return "proxy_scheme" in scope["state"] or any(name in marks for name, _ in scope["headers"])


def foreign_site(scope: Scope, login_origin: str = "", *, is_download: bool = False) -> str:
    """The site whose page makes the request of *scope*, if it is another than is asked; else empty.
    Programs send no ``Origin``.

    *login_origin* is that of the page which opened the request's session. It decides where ``Host`` has the
    same name and no port: proxies drop the port (nginx's ``$host``), and every port is a site of its own.

    A download is a plain GET, which has no ``Origin``, and without TLS no ``Sec-Fetch-Site`` either. With a
    browser's session it then counts as foreign unless its ``Referer`` is the node's page.
    """
    origin = find_header(scope["headers"], b"origin")
    if origin is None:
        fetched = find_header(scope["headers"], b"sec-fetch-site")
        if fetched is not None or not (is_download and login_origin):
            return "another site" if fetched in (b"cross-site", b"same-site") else ""
        origin = b"/".join((find_header(scope["headers"], b"referer") or b"").split(b"/")[:3])
    host = find_header(scope["headers"], b"host") or b""
    scheme, _, site = origin.decode("latin-1").lower().partition("://")
    default = {"http": ":80", "https": ":443"}.get(scheme, "")
    asked = host.decode("latin-1").lower()
    if asked and asked == join_address(host_of(login_origin.partition("://")[2]), None):
        if f"{scheme}://{site}" == login_origin:
            return ""
    elif default and site.removesuffix(default) == asked.removesuffix(default):
        return ""
    return site[:100] or "an unknown site"


async def respond(
    send: Send,
    status: int,
    body: bytes,
    content_type: bytes,
    headers: Headers = (),
) -> None:
    """Send one complete answer with the security headers."""
    await send(
        {
            "type": "http.response.start",
            "status": status,
            "headers": [
                (b"content-type", content_type),
                (b"content-length", b"%d" % len(body)),
                *SECURITY_HEADERS,
                *headers,
            ],
        }
    )
    await send({"type": "http.response.body", "body": body})


async def respond_json(
    send: Send, status: int, document: Mapping[str, Any], headers: Headers = ()
) -> None:
    await respond(send, status, json.dumps(document).encode(), b"application/json", headers)


async def respond_problem(
    send: Send,
    status: int,
    title: str,
    detail: str,
    *,
    code: str,
    instance: str | None = None,
    headers: Headers = (),
    **members: Any,
) -> None:
    """Send a problem document (RFC 9457). *members* are its extension members; None is left out.

    *instance* is the call's id where it has one already; else it gets one here, and the header
    ``X-Request-Id`` with it.
    """
    if instance is None:
        instance = secrets.token_hex(8)
        headers = [*headers, (b"x-request-id", instance.encode())]
    document = problem_document(status, title, detail, instance=instance, code=code, **members)
    await respond(send, status, json.dumps(document).encode(), b"application/problem+json", headers)


def problem_document(status: int, title: str, detail: str, **members: Any) -> dict[str, Any]:
    document: dict[str, Any] = {
        "type": "about:blank",
        "title": title,
        "status": status,
        "detail": detail,
    }
    document.update((key, value) for key, value in members.items() if value is not None)
    return document
