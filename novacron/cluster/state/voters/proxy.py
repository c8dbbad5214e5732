"""The HTTPS proxy through which the local etcd dials other members: HTTP's CONNECT, with a password.

Both relays serve etcd through this module. They differ only in how they reach a member.
"""

from __future__ import annotations

import base64
import contextlib
import hmac
import secrets
from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import urlsplit

import trio

from novacron.parsing.address import split_address

CONNECTION_ERRORS: Final = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)
MAX_REQUEST_BYTES: Final = 4096
REQUEST_SECONDS: Final = 5.0
MAX_ANONYMOUS: Final = 128
"""Connections that have yet to show the password; a further one ends the oldest."""

_OK: Final = b"HTTP/1.1 200"
CONNECTED: Final = _OK + b" OK\r\n\r\n"
UNREACHABLE: Final = b"HTTP/1.1 502 the member is unreachable\r\n\r\n"

Tunnel = Callable[[trio.SocketStream, tuple[str, int]], Awaitable[None]]
"""Gets etcd's connection and the member that it asks for. It sends CONNECTED before any data."""


class ConnectProxy:
    """Passes each request that has the password to *tunnel*, and closes every other connection."""

    def __init__(self, login: str, tunnel: Tunnel) -> None:
        self.login = login
        """``user:password``, because any user of the host can connect to the proxy."""
        self._tunnel = tunnel
        self._anonymous: list[trio.CancelScope] = []

    async def serve(self, local: trio.SocketStream) -> None:
        """Serve one connection."""
        target = None
        with trio.move_on_after(REQUEST_SECONDS) as scope:
            self._anonymous.append(scope)
            if len(self._anonymous) > MAX_ANONYMOUS:
                self._anonymous.pop(0).cancel()
            try:
                target = parse_request(await read_head(local), self.login)
            finally:
                if scope in self._anonymous:
                    self._anonymous.remove(scope)
        if target is not None:
            await self._tunnel(local, target)


def new_login() -> str:
    return f"etcd:{secrets.token_hex(16)}"


def proxy_url(login: str, port: int) -> str:
    """Return the URL of a proxy on loopback, as etcd takes it from ``HTTPS_PROXY``."""
    return f"http://{login}@127.0.0.1:{port}"


async def connect_through(url: str, member: str) -> trio.SocketStream:
    """Connect to the ``host:port`` of a *member* through the proxy at *url*."""
    login, _, proxy = urlsplit(url).netloc.partition("@")
    stream = await trio.open_tcp_stream(*split_address(proxy))
    try:
        request = b"CONNECT %s HTTP/1.1\r\n%s\r\n\r\n"
        await stream.send_all(request % (member.encode(), authorization(login)))
        if not (await read_head(stream)).startswith(_OK):
            raise ConnectionError(f"{member} is unreachable")
    except BaseException:
        stream.socket.close()
        raise
    return stream


async def accept_connections(
    listener: trio.SocketListener,
    serve: Callable[[trio.SocketStream], Awaitable[None]],
    nursery: trio.Nursery,
) -> None:
    """Run *serve* in *nursery* for each connection, until *listener* is closed."""

    async def serve_and_close(stream: trio.SocketStream) -> None:
        with stream.socket, contextlib.suppress(*CONNECTION_ERRORS, trio.TooSlowError):
            await serve(stream)

    while True:
        try:
            stream = await listener.accept()
        except trio.ClosedResourceError:
            return
        except OSError:
            await trio.sleep(0.1)  # Out of descriptors or memory.
        else:
            nursery.start_soon(serve_and_close, stream)


async def pass_through(local: trio.abc.Stream, remote: trio.abc.Stream) -> None:
    """Copy in both directions, until either ends."""

    async def copy(source: trio.abc.Stream, target: trio.abc.Stream) -> None:
        with contextlib.suppress(*CONNECTION_ERRORS):
            async for data in source:
                await target.send_all(data)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(copy, local, remote)
        await copy(remote, local)


def authorization(login: str) -> bytes:
    """Return the header line with which Go presents the *login* of a proxy's URL."""
    return b"Proxy-Authorization: Basic " + base64.b64encode(login.encode())


async def read_head(stream: trio.abc.ReceiveStream) -> bytes:
    """Read the head of an HTTP message that nothing follows; empty if it is cut off or too long."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        part = await stream.receive_some(MAX_REQUEST_BYTES)
        head += part
        if not part or len(head) > MAX_REQUEST_BYTES:
            return b""
    return head


def parse_request(head: bytes, login: str) -> tuple[str, int] | None:
    """Return the target of a CONNECT request that has the *login*; otherwise None."""
    request, *headers = head.split(b"\r\n")
    if not any(hmac.compare_digest(header, authorization(login)) for header in headers):
        return None
    try:
        method, target, _ = request.decode("ascii").split(" ")
        return split_address(target) if method == "CONNECT" else None
    except ValueError:
        return None
