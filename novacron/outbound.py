"""Outgoing HTTP connections, direct or through a proxy, and words for why one failed.

Everything here blocks: it runs in a command, or in a worker thread.
"""

from __future__ import annotations

import contextlib
import http.client
import re
import socket
import ssl
import time

from novacron import proxies, urls
from novacron.proxies import Proxy, ProxyError

NOT_YET_VALID, EXPIRED = 9, 10
"""OpenSSL's verification codes for a certificate's dates."""

_MAX_PROXY_RESPONSE_BYTES = 16384


def connect(
    host: str, port: int, tls: ssl.SSLContext | None, proxy: Proxy | None, timeout_seconds: float
) -> http.client.HTTPConnection:
    """An open connection to the server, through a tunnel if there is a *proxy*.

    Raises:
      ProxyError, OSError, UnicodeError: see :func:`reason`.
    """
    return _over(_secured(dial(host, port, proxy, timeout_seconds), host, tls), host, port, tls)


def connect_for(
    host: str,
    port: int,
    target: str,
    tls: ssl.SSLContext | None,
    proxy: Proxy | None,
    timeout_seconds: float,
) -> tuple[http.client.HTTPConnection, str, dict[str, str]]:
    """As :func:`connect`, with the target and the headers to send for *target*. A request without TLS
    goes to the proxy itself, as curl's does: proxies seldom allow a tunnel to port 80."""
    authority = urls.host_header(host, port, "https" if tls else "http")
    if proxy is None or tls is not None:
        return connect(host, port, tls, proxy, timeout_seconds), target, {"Host": authority}
    connection = _over(_dial_proxy(proxy, timeout_seconds), host, port, None)
    return connection, f"http://{authority}{target}", {"Host": authority, **proxy.headers}


def dial(host: str, port: int, proxy: Proxy | None, timeout_seconds: float) -> socket.socket:
    """A TCP connection to the server, or a tunnel to it. Raises as :func:`connect`."""
    if proxy is None:
        return _dial(host, port, timeout_seconds)
    if proxy.url.scheme == "https":
        raise ProxyError(
            f"{proxy} is reached over TLS, and tunnels through such a proxy are not supported",
            "name the proxy with http://, also in https_proxy",
            permanent=True,
        )
    authority = urls.host_header(host, port)
    connection = _dial_proxy(proxy, timeout_seconds)
    try:
        _open_tunnel(connection, proxy, authority, timeout_seconds)
    except BaseException:
        connection.close()
        raise
    return connection


def proxy_refusal(proxy: Proxy, status: int, authority: str) -> ProxyError:
    """The error for a proxy that answers a request for *authority* with *status*."""
    answer = status_text(status)
    if status == 407:
        fault = "rejects the user or password" if proxy.url.userinfo else "requires a login"
        return ProxyError(
            f"{proxy} {fault} ({answer})",
            "write the login into the proxy's URL: http://USER:PASSWORD@HOST:PORT",
            permanent=True,
        )
    if status >= 500 or status in (408, 429):
        return ProxyError(
            f"{proxy} cannot reach {authority} ({answer})",
            "check that the server runs and that the proxy can reach it, or add it to no_proxy",
        )
    return ProxyError(
        f"{proxy} refuses to connect to {authority} ({answer})",
        "have the proxy allow that host and port, or add the host to no_proxy",
        permanent=True,
    )


def status_text(status: int) -> str:
    """``502 Bad Gateway``, in our words: the sender's could repeat a password."""
    return f"{status} {http.client.responses.get(status, '')}".strip()


def reason(exc: BaseException, host: str, timeout_seconds: float) -> str:
    """Why a connection to *host* raised *exc*, as a clause."""
    if isinstance(exc, socket.gaierror):
        return f"DNS cannot resolve {host} ({exc.strerror})"
    if isinstance(exc, UnicodeError):
        # A part of the name is empty or too long, and was not even looked up.
        return "it is no host name"
    if isinstance(exc, TimeoutError):
        return f"nothing came for {timeout_seconds:g} s"
    if is_about_dates(exc):
        state = "has expired" if getattr(exc, "verify_code", 0) == EXPIRED else "is not yet valid"
        return f"its certificate {state} by this host's clock, which says {utc(time.time())}"
    if isinstance(exc, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted: {exc.verify_message}"
    return (getattr(exc, "strerror", None) or str(exc) or type(exc).__name__)[:400]


def is_about_dates(exc: BaseException) -> bool:
    """Whether a certificate was refused for its dates, which no other CA would change."""
    return getattr(exc, "verify_code", 0) in (NOT_YET_VALID, EXPIRED)


def utc(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(seconds))


def _dial(host: str, port: int, timeout_seconds: float) -> socket.socket:
    connection = socket.create_connection((host, port), timeout_seconds)
    # http.client writes a request's head and body separately.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _dial_proxy(proxy: Proxy, timeout_seconds: float) -> socket.socket:
    host = proxy.url.host
    try:
        tls = ssl.create_default_context() if proxy.url.scheme == "https" else None
        return _secured(_dial(host, proxy.port, timeout_seconds), host, tls)
    except (OSError, UnicodeError) as exc:
        if proxy.url.scheme == "http" and not proxy.url.port:
            with contextlib.suppress(OSError, UnicodeError):
                return _dial(host, proxies.FALLBACK_PORT, timeout_seconds)
        raise ProxyError(
            f"{proxy} is unreachable: {reason(exc, host, timeout_seconds)}",
            "check the proxy's address, and that it runs",
        ) from exc


def _open_tunnel(
    connection: socket.socket, proxy: Proxy, authority: str, timeout_seconds: float
) -> None:
    headers = {"Host": authority, "User-Agent": "NovaCron", **proxy.headers}
    lines = [f"CONNECT {authority} HTTP/1.1", *map(": ".join, headers.items()), "", ""]
    head, deadline = b"", time.monotonic() + timeout_seconds
    try:
        connection.sendall("\r\n".join(lines).encode())
        # Byte by byte: what follows the empty line is the server's.
        while not head.endswith((b"\n\r\n", b"\n\n")) and len(head) < _MAX_PROXY_RESPONSE_BYTES:
            if time.monotonic() > deadline:
                raise TimeoutError
            if not (byte := connection.recv(1)):
                break
            head += byte
    except OSError as exc:
        raise ProxyError(
            f"{proxy} opens no tunnel to {authority}: {reason(exc, proxy.url.host, timeout_seconds)}",
            "see the proxy's log, and check that it can reach the server",
        ) from exc
    found = re.match(rb"HTTP/1\.[01] (\d{3})\b.*\n\r?\n\Z", head, re.DOTALL)
    if found is None:
        fault = "does not answer in HTTP" if head else "closed the connection"
        raise ProxyError(f"{proxy} {fault}", "check that an HTTP proxy listens on that port")
    if not 200 <= int(found[1]) < 300:
        raise proxy_refusal(proxy, int(found[1]), authority)


def _secured(connection: socket.socket, host: str, tls: ssl.SSLContext | None) -> socket.socket:
    if tls is None:
        return connection
    with connection:  # The TLS socket takes the descriptor over.
        return tls.wrap_socket(connection, server_hostname=urls.server_name(host))


def _over(
    sock: socket.socket, host: str, port: int, tls: ssl.SSLContext | None
) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(host.partition("%")[0], port)
    connection.default_port = urls.DEFAULT_PORTS["https" if tls else "http"]
    connection.sock = sock
    # Once closed it must not connect by itself: that would be without TLS and past the proxy.
    connection.auto_open = 0
    return connection
