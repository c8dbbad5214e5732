"""The files of the page. They are the same on every node and say nothing about it: anybody may read them."""

from __future__ import annotations

import gzip
import hashlib
from functools import cache
from pathlib import Path

import trio

from novacron.api.errors import RouteNotFoundError
from novacron.http.asgi import Scope, Send, find_header
from novacron.record import Record

PAGE = Path(__file__).with_name("page")

POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    # noVNC hands the guest's pointer and parts of its screen to the browser as data.
    b"img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    # With no policy to make trusted markup, no text can ever become some.
    b"require-trusted-types-for 'script'; trusted-types 'none'"
)

_TYPES = {
    ".html": b"text/html",
    ".css": b"text/css",
    ".js": b"text/javascript",
    ".mjs": b"text/javascript",
    ".svg": b"image/svg+xml",
}


class _File(Record):
    plain: bytes
    packed: bytes
    tag: bytes
    type: bytes


async def serve(scope: Scope, send: Send) -> None:
    """Answer a GET of ``/`` or ``/web/…``.

    Raises:
      RouteNotFoundError: the page has no such file.
    """
    file = await trio.to_thread.run_sync(_read, scope["path"])
    headers = [
        (b"content-security-policy", POLICY),
        # Kept, but asked about each time: after an upgrade no browser mixes two releases.
        (b"cache-control", b"no-cache"),
        (b"etag", file.tag),
        (b"vary", b"accept-encoding"),
        # Under no-referrer some browsers call the page's own origin "null".
        (b"referrer-policy", b"same-origin"),
    ]
    status, body = 304, b""
    if find_header(scope["headers"], b"if-none-match") != file.tag:
        status, body = 200, file.plain
        if b"gzip" in (find_header(scope["headers"], b"accept-encoding") or b""):
            body = file.packed
            headers.append((b"content-encoding", b"gzip"))
        headers += [(b"content-type", file.type), (b"content-length", b"%d" % len(body))]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})


@cache
def _paths() -> dict[str, Path]:
    """Listed once, so that no path of a request ever reaches the file system."""
    found = {f"/web/{path.relative_to(PAGE)}": path for path in PAGE.rglob("*") if path.is_file()}
    return found | {"/": PAGE / "index.html"}


@cache
def _read(name: str) -> _File:
    path = _paths().get(name)
    if path is None:
        raise RouteNotFoundError(f"there is nothing at {name[:200]}", remedy="the page is at /")
    plain = path.read_bytes()
    tag = f'W/"{hashlib.sha256(plain).hexdigest()[:24]}"'.encode()
    type = _TYPES.get(path.suffix, b"text/plain") + b"; charset=utf-8"
    return _File(plain, gzip.compress(plain, 6), tag, type)
