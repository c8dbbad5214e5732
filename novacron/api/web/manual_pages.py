"""Serves the built manual at ``/manual/``. Like the web page, it needs no login."""

from __future__ import annotations

import contextlib
import re
from functools import lru_cache
from pathlib import Path

import trio

from novacron.api.errors import RouteNotFoundError
from novacron.api.web.files import StaticFile, read_file, send_file
from novacron.http.asgi import Scope, Send, respond

MANUAL = Path(__file__).with_name("manual")

# The manual shares its origin with the API, so its scripts may connect to nothing.
POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    b"base-uri 'none'; form-action 'self'; frame-ancestors 'none'; "
    b"require-trusted-types-for 'script'; trusted-types 'none'"
)

MOVED = {
    "guide/api-changes.html": "reference/api-changes.html",
    "guide/api-lists.html": "reference/api-lists.html",
    "guide/api-retries.html": "reference/api-retries.html",
    "guide/cluster-size.html": "reference/cluster-size.html",
    "guide/confinement.html": "reference/security.html#what-a-compromised-qemu-can-reach",
    "guide/cut-off-hosts.html": "reference/cut-off-hosts.html",
    "guide/large-vms.html": "reference/large-vms.html",
    "guide/moving-in-limits.html": "reference/moving-in-limits.html",
    "guide/network.html": "reference/node-network.html",
    "guide/prediction.html": "reference/node-network.html#predictions",
    "guide/project-names.html": "reference/project-names.html",
    "guide/san-limits.html": "reference/san-limits.html",
    "guide/secrets.html": "reference/security.html#stored-passwords-and-keys",
    "reference/figures-gate.html": "internals/gate.html#the-budget",
}
"""The pages that release 0.2.0 served, which bookmarks and operators' own runbooks still name."""

_FILE_NAME = re.compile(r"([a-z]{1,20}/)?[A-Za-z0-9-]{1,80}\.[a-z]{2,4}")
_NOT_BUILT = b"""\
This node has no manual, because it runs from a checkout, or from a wheel that was built without one.

In a checkout, run `make manual` and reload this page. The Debian package and `make wheel` include the manual.
The same pages are Markdown files in docs/ of the checkout, or in share/doc/novacron/docs/ where the wheel is installed.
"""


async def serve_manual(scope: Scope, send: Send) -> None:
    """Serve a GET of ``/manual`` or below it, or raise RouteNotFoundError for an unknown page."""
    if scope["path"] == "/manual":
        # Relative, because a reverse proxy may serve the node below any path.
        await respond(send, 308, b"", b"text/plain", [(b"location", b"manual/")])
        return
    name = scope["path"].removeprefix("/manual/") or "index.html"
    if file := await trio.to_thread.run_sync(_find, name):
        await send_file(scope, send, file, POLICY)
    elif not await trio.Path(MANUAL, "index.html").exists():
        await respond(send, 404, _NOT_BUILT, b"text/plain; charset=utf-8")
    elif name in MOVED:
        # Not permanent, so that browsers do not remember it if a later release uses the name again.
        location = "../" * name.count("/") + MOVED[name]
        await respond(send, 307, b"", b"text/plain", [(b"location", location.encode())])
    else:
        raise RouteNotFoundError(
            f"the manual has no page {name[:200]}", remedy="its contents are at /manual/"
        )


def _find(name: str) -> StaticFile | None:
    if _FILE_NAME.fullmatch(name):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            return _read(MANUAL / name, (MANUAL / name).stat().st_mtime_ns)
    return None


@lru_cache(maxsize=256)
def _read(path: Path, modified_ns: int) -> StaticFile:
    """Read a file once for each time of modification, so that `make manual` needs no restart."""
    return read_file(path)
