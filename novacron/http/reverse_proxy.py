"""Requests that arrive through a reverse proxy, rewritten to what the client sent.

This is the only reader of forwarded headers. Everything behind it finds the client's address, scheme and
``Host`` in the scope, as for a direct request.

``Forwarded`` and ``X-Real-IP`` are not read: a proxy that sets ``X-Forwarded-For`` passes those on as the
client wrote them.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from novacron.http.asgi import Scope, Send, respond
from novacron.parsing.address import host_of

MAX_HOPS = 16
"""Entries of ``X-Forwarded-For`` that are read, from its end."""


class ReverseProxy:
    """The proxies in front of one listener: their *trusted* addresses or CIDRs, and path prefix."""

    def __init__(self, trusted: Iterable[str], path_prefix: str) -> None:
        self._trusted = [ip_network(entry) for entry in trusted]
        self._prefix = path_prefix.rstrip("/")

    async def redirect_bare_prefix(self, scope: Scope, send: Send) -> bool:
        """Redirect the bare path prefix to one with a trailing slash; return whether it did."""
        if not self._prefix or scope["path"] != self._prefix:
            return False
        # Without scheme and host, which only the client knows for certain.
        await respond(send, 308, b"", b"text/plain", [(b"location", f"{self._prefix}/".encode())])
        return True

    def rewrite(self, scope: Scope) -> None:
        """Apply the path prefix and trusted forwarded headers to *scope*, in place."""
        if self._prefix and scope["path"].startswith(self._prefix + "/"):
            scope["path"] = scope["path"].removeprefix(self._prefix)
        client = (
            _parse_ip_address(scope["client"][0]) if self._trusted and scope.get("client") else None
        )
        if client is None or not self._is_trusted_proxy(client):
            return
        state = scope["state"]
        state["proxy_scheme"], state["proxy_address"] = scope["scheme"], str(client)
        # Each proxy appends its peer. Entries before the first untrusted one may be forged.
        for entry in reversed(_header_values(scope, b"x-forwarded-for")[-MAX_HOPS:]):
            if (earlier := _parse_ip_address(host_of(entry))) is None:
                break
            client = earlier
            if not self._is_trusted_proxy(client):
                break
        scope["client"] = (str(client), 0)
        if schemes := _header_values(scope, b"x-forwarded-proto"):
            encrypted = schemes[0].lower() in ("https", "wss")
            scope["scheme"] = "https" if encrypted else "http"
        if hosts := _header_values(scope, b"x-forwarded-host"):
            others = [pair for pair in scope["headers"] if pair[0] != b"host"]
            scope["headers"] = [*others, (b"host", hosts[0].encode("latin-1"))]

    def _is_trusted_proxy(self, address: IPv4Address | IPv6Address) -> bool:
        return any(address in network for network in self._trusted)


def _header_values(scope: Scope, name: bytes) -> list[str]:
    """Return the members of a list header, which may span several lines."""
    text = b",".join(value for key, value in scope["headers"] if key == name).decode("latin-1")
    return [entry for part in text.split(",") if (entry := part.strip())]


def _parse_ip_address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        # Without the zone, which may be any text.
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
