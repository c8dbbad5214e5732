"""Network addresses as text: ``host:port``, or ``[host]:port`` where the host is an IPv6 address.

A *host* is a name or an IP address, without brackets. Nothing here resolves a name.
"""

from __future__ import annotations

import ipaddress

_LOOPBACK_OF_WILDCARD = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def join_address(host: str, port: int | None) -> str:
    """Format ``host:port`` or ``[host]:port``; without a port, the host as written in a URL."""
    written = f"[{host}]" if ":" in host else host
    return written if port is None else f"{written}:{port}"


def split_address(text: str, *, default_port: int | None = None) -> tuple[str, int]:
    """Parse ``host:port``, the port optional given *default_port*. Raises ValueError if invalid."""
    host, port = partition_address(text)
    if port is None and default_port is not None:
        port = str(default_port)
    if not host or port is None or "[" in host or "]" in host:
        raise ValueError(f"{text!r} is not host:port, or [address]:port for IPv6")
    if not (port.isascii() and port.isdigit() and len(port) <= 5 and 0 < int(port) < 65536):
        raise ValueError(f"the port of {text!r} is not a number between 1 and 65535")
    return host, int(port)


def is_address(text: str) -> bool:
    """Return whether *text* is a valid ``host:port``."""
    try:
        split_address(text)
    except ValueError:
        return False
    return True


def partition_address(text: str) -> tuple[str, str | None]:
    """Split *text* into host and port without validation. A bare IPv6 address has no port."""
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if bracket and rest[:1] in ("", ":"):
            return host, rest[1:] if rest else None
    elif text.count(":") == 1:
        host, _, port = text.partition(":")
        return host, port
    return text, None


def host_of(text: str) -> str:
    """Return the host of an address that may have a port."""
    return partition_address(text)[0]


def is_wildcard(host: str) -> bool:
    """Return whether a listener on *host* listens on every interface."""
    return host in _LOOPBACK_OF_WILDCARD


def connectable_host(host: str) -> str:
    """Return the address for reaching a local listener on *host*: loopback for a wildcard."""
    return _LOOPBACK_OF_WILDCARD.get(host, host)


def is_loopback(host: str) -> bool:
    """Return whether *host* is a loopback address or ``localhost``; no other name counts."""
    if host in ("127.0.0.1", "::1", "localhost"):
        return True
    try:
        address = ipaddress.ip_address(host.partition("%")[0] if ":" in host else host)
    except ValueError:
        return False
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def parse_host_address(text: str) -> str:
    """Return an IP address that a host can have, in canonical form. Raises ValueError."""
    try:
        address = ipaddress.ip_address(text.strip().removeprefix("[").removesuffix("]"))
    except ValueError:
        raise ValueError("expected an IP address, without a port or prefix length") from None
    if "%" in text or (address.version == 6 and address.is_link_local):
        raise ValueError("a link-local IPv6 address means another host on each link")
    address = getattr(address, "ipv4_mapped", None) or address
    if address.is_unspecified or address.is_multicast or str(address) == "255.255.255.255":
        raise ValueError("other hosts cannot connect to that address")
    return str(address)
