"""The web UI's static files. They are identical on every node, so no login is required."""

from __future__ import annotations

import gzip
import hashlib
import json
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from novacron.api.errors import RouteNotFoundError
from novacron.api.operations.plans import PLANNED
from novacron.http.asgi import Scope, Send, find_header
from novacron.record import Record

if TYPE_CHECKING:
    from novacron.api.operations.operation import Operation

PAGE = Path(__file__).with_name("page")
PLANNED_ROUTES_PATH = "/web/planned.json"
"""Tells the page which changes have a dry run, so that it keeps no list of its own."""

POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    # noVNC renders the guest's cursor and parts of its screen from data: URLs.
    b"img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    # With no Trusted Types policy, no string can be turned into markup.
    b"require-trusted-types-for 'script'; trusted-types 'none'"
)

_TYPES = {
    ".html": b"text/html",
    ".css": b"text/css",
    ".js": b"text/javascript",
    ".json": b"application/json",
    ".mjs": b"text/javascript",
    ".png": b"image/png",
    ".svg": b"image/svg+xml",
}


class StaticFile(Record):
    plain: bytes
    gzipped: bytes
    etag: bytes
    type: bytes


async def serve_file(scope: Scope, send: Send, operations: Iterable[Operation]) -> None:
    """Serve a GET of ``/`` or ``/web/…``, or raise RouteNotFoundError for an unknown file."""
    if scope["path"] == PLANNED_ROUTES_PATH:
        routes = [f"{one.method} {one.path}" for one in operations if one.name in PLANNED]
        file = _static_file(json.dumps(routes).encode(), ".json")
    else:
        file = await trio.to_thread.run_sync(_load_static_web_file, scope["path"])
    await send_file(scope, send, file, POLICY)


async def send_file(scope: Scope, send: Send, file: StaticFile, policy: bytes) -> None:
    """Send *file* under a content security *policy*, unless the browser has it."""
    headers = [
        (b"content-security-policy", policy),
        # Always revalidate, so that no browser mixes two releases after an upgrade.
        (b"cache-control", b"no-cache"),
        (b"etag", file.etag),
        (b"vary", b"accept-encoding"),
        # With no-referrer, some browsers send the page's own origin as "null".
        (b"referrer-policy", b"same-origin"),
    ]
    status, body = 304, b""
    if find_header(scope["headers"], b"if-none-match") != file.etag:
        status, body = 200, file.plain
        if b"gzip" in (find_header(scope["headers"], b"accept-encoding") or b""):
            body = file.gzipped
            headers.append((b"content-encoding", b"gzip"))
        headers += [(b"content-type", file.type), (b"content-length", b"%d" % len(body))]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})


@cache
def _list_files() -> dict[str, Path]:
    """Map URL paths to files, once, so that request paths never reach the file system."""
    found = {f"/web/{path.relative_to(PAGE)}": path for path in PAGE.rglob("*") if path.is_file()}
    return found | {"/": PAGE / "index.html"}


@cache
def _load_static_web_file(name: str) -> StaticFile:
    path = _list_files().get(name)
    if path is None:
        raise RouteNotFoundError(f"no route matches {name[:200]}", remedy="the web page is at /")
    return read_file(path)


def read_file(path: Path) -> StaticFile:
    return _static_file(path.read_bytes(), path.suffix)


def _static_file(plain: bytes, suffix: str) -> StaticFile:
    tag = f'W/"{hashlib.sha256(plain).hexdigest()[:24]}"'.encode()
    type = _TYPES.get(suffix, b"text/plain")
    if suffix != ".png":
        type += b"; charset=utf-8"
    return StaticFile(plain, gzip.compress(plain, 6), tag, type)
