"""Blocking HTTP connections for commands, and error messages for all HTTP clients."""

from __future__ import annotations

import contextlib
import http.client
import re
import socket
import ssl
import time

from novacron.egress import proxies
from novacron.egress.proxies import Proxy, ProxyError
from novacron.pacing import clock
from novacron.parsing import urls

NOT_YET_VALID, EXPIRED = 9, 10  # OpenSSL's verification codes for a certificate's dates

_MAX_PROXY_RESPONSE_BYTES = 16384


class ProtocolError(OSError):
    """An HTTP response is missing, truncated or invalid."""


def connect(
    host: str, port: int, tls: ssl.SSLContext | None, proxy: Proxy | None, timeout_seconds: float
) -> http.client.HTTPConnection:
    """Connect to a server, through a tunnel if there is a *proxy*. Raises as :func:`dial`."""
    sock = dial(host, port, proxy, timeout_seconds)
    if tls is not None:
        with sock as plain:  # The TLS socket takes over the descriptor.
            sock = tls.wrap_socket(plain, server_hostname=urls.server_name(host))
    connection = http.client.HTTPConnection(host.partition("%")[0], port)
    connection.default_port = urls.DEFAULT_PORTS["https" if tls else "http"]
    connection.sock = sock
    # An automatic reconnect would bypass TLS and the proxy.
    connection.auto_open = 0
    return connection


def dial(host: str, port: int, proxy: Proxy | None, timeout_seconds: float) -> socket.socket:
    """Open a TCP connection or a tunnel. Raises ProxyError, OSError or UnicodeError."""
    if proxy is None:
        return _open_tcp_connection(host, port, timeout_seconds)
    require_proxy_tunnel_support(proxy)
    authority = urls.host_header(host, port)
    connection = _connect_to_proxy(proxy, timeout_seconds)
    try:
        _open_http_connect_tunnel(connection, proxy, authority, timeout_seconds)
    except BaseException:
        connection.close()
        raise
    return connection


def require_proxy_tunnel_support(proxy: Proxy) -> None:
    if proxy.url.scheme == "https":
        raise ProxyError(
            f"{proxy} uses TLS, and tunnels through such a proxy are not supported",
            "use an http:// proxy URL, also in https_proxy",
            permanent=True,
        )


def proxy_unreachable_error(proxy: Proxy, exc: Exception, timeout_seconds: float) -> ProxyError:
    return ProxyError(
        f"{proxy} is unreachable: {describe_error(exc, proxy.url.host, timeout_seconds)}",
        "check the proxy's address, and that it is running",
    )


def proxy_tunnel_error(
    proxy: Proxy, authority: str, exc: OSError, timeout_seconds: float
) -> ProxyError:
    return ProxyError(
        f"{proxy} opened no tunnel to {authority}: {describe_error(exc, proxy.url.host, timeout_seconds)}",
        "check that it is an HTTP proxy and can reach the server; see its log",
    )


def proxy_refusal(proxy: Proxy, status: int, authority: str) -> ProxyError:
    """Return the error for a proxy's HTTP *status*."""
    response = status_text(status)
    if status == 407:
        fault = "rejects the user or password" if proxy.url.userinfo else "requires a login"
        return ProxyError(
            f"{proxy} {fault} ({response})",
            "add credentials to the proxy URL: http://USER:PASSWORD@HOST:PORT",
            permanent=True,
        )
    if status >= 500 or status in (408, 429):
        return ProxyError(
            f"{proxy} cannot reach {authority} ({response})",
            "check that the proxy can reach the server, or add it to no_proxy",
        )
    return ProxyError(
        f"{proxy} refuses to connect to {authority} ({response})",
        "allow that host and port on the proxy, or add the host to no_proxy",
        permanent=True,
    )


def status_text(status: int) -> str:
    """Format a status with its standard phrase; the sender's could echo a password."""
    return f"{status} {http.client.responses.get(status, '')}".strip()


def describe_error(exc: BaseException, host: str, timeout_seconds: float) -> str:
    """Describe why a connection to *host* failed."""
    if isinstance(exc, socket.gaierror):
        return f"DNS cannot resolve {host} ({exc.strerror})"
    if isinstance(exc, UnicodeError):
        # A DNS label is empty or too long.
        return "invalid host name"
    if isinstance(exc, TimeoutError):
        return f"timed out after {timeout_seconds:g} s"
    if is_validity_error(exc):
        state = "has expired" if getattr(exc, "verify_code", 0) == EXPIRED else "is not yet valid"
        return f"the certificate {state} by this host's clock ({format_utc(clock.wall())})"
    if isinstance(exc, ssl.SSLCertVerificationError):
        return f"the certificate is not trusted: {exc.verify_message}"
    return (getattr(exc, "strerror", None) or str(exc) or type(exc).__name__)[:400]


def is_validity_error(exc: BaseException) -> bool:
    """Whether a certificate was rejected as expired or not yet valid."""
    return getattr(exc, "verify_code", 0) in (NOT_YET_VALID, EXPIRED)


def format_utc(seconds: float) -> str:
    """Format seconds since the epoch as a date and time in UTC."""
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(seconds))


def _open_tcp_connection(host: str, port: int, timeout_seconds: float) -> socket.socket:
    connection = socket.create_connection((host, port), timeout_seconds)
    # http.client writes a request's head and body separately.
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _connect_to_proxy(proxy: Proxy, timeout_seconds: float) -> socket.socket:
    try:
        return _open_tcp_connection(proxy.url.host, proxy.port, timeout_seconds)
    except (OSError, UnicodeError) as exc:
        if not proxy.url.port:
            with contextlib.suppress(OSError, UnicodeError):
                return _open_tcp_connection(proxy.url.host, proxies.FALLBACK_PORT, timeout_seconds)
        raise proxy_unreachable_error(proxy, exc, timeout_seconds) from exc


def _open_http_connect_tunnel(
    connection: socket.socket, proxy: Proxy, authority: str, timeout_seconds: float
) -> None:
    headers = proxy.connect_request_headers(authority)
    lines = [f"CONNECT {authority} HTTP/1.1", *map(": ".join, headers.items()), "", ""]
    head, deadline = b"", clock.monotonic() + timeout_seconds
    try:
        connection.sendall("\r\n".join(lines).encode())
        # Byte by byte: data after the empty line comes from the server.
        while not head.endswith((b"\n\r\n", b"\n\n")) and len(head) < _MAX_PROXY_RESPONSE_BYTES:
            if clock.monotonic() > deadline:
                raise TimeoutError
            if not (byte := connection.recv(1)):
                break
            head += byte
        found = re.match(rb"HTTP/1\.[01] (\d{3})\b.*\n\r?\n\Z", head, re.DOTALL)
        if found is None:
            raise ProtocolError(
                "the proxy's response is not HTTP" if head else "the connection closed"
            )
    except OSError as exc:
        raise proxy_tunnel_error(proxy, authority, exc, timeout_seconds) from exc
    if not 200 <= int(found[1]) < 300:
        raise proxy_refusal(proxy, int(found[1]), authority)
