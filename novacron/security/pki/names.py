"""The host names and addresses that a node's certificate is valid for."""

from __future__ import annotations

import ipaddress
import socket

from novacron.parsing.address import host_of, is_wildcard

MAX_NAMES = 16
"""Subject alternative names per certificate issued to another node."""

LOOPBACK = ("localhost", "127.0.0.1", "::1")
"""Names that every node's certificate may contain."""


def certificate_names(*addresses: str | None) -> tuple[str, ...]:
    """Return the certificate names for a node's listen and advertise *addresses*.

    Loopback is always included, for local clients. A wildcard address maps to the host name,
    because a host's addresses can change at run time.
    """
    names = list(LOOPBACK)
    for address in addresses:
        if not address:
            continue
        name = canonical_name(host_of(address))
        names.append(socket.gethostname().lower() if is_wildcard(name) else name)
    return tuple(dict.fromkeys(name for name in names if is_usable(name)))


def canonical_name(text: str) -> str:
    """Normalize a host name or IP address to its certificate form, so that names compare equal."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return text.rstrip(".").lower()
    if isinstance(address, ipaddress.IPv6Address):
        # Drop the zone id, which a certificate cannot hold.
        mapped = address.ipv4_mapped
        return str(mapped if mapped is not None else ipaddress.IPv6Address(int(address)))
    return str(address)


def is_usable(name: str) -> bool:
    """Return whether *name* can be used as a subject alternative name."""
    # X.509 libraries reject non-ASCII names unless they are IDNA-encoded.
    return bool(name) and name.isascii() and len(name) <= 253 and " " not in name
