"""A source's SSH destination, as people write it. Bad input raises VmInvalidError."""

from __future__ import annotations

import contextlib
import ipaddress
import re

from novacron.vm.errors import VmInvalidError


def parse_destination(text: str) -> tuple[str, str, int]:
    """Return the user, host and port of ``[ssh://][USER@]HOST[:PORT]``; root and 22 by default."""
    rest = re.sub(r"(?i)^(qemu\+)?ssh://|/(system)?$", "", text.strip())
    user, at, rest = rest.rpartition("@")
    host, port = rest, "22"
    if found := re.fullmatch(r"\[(.*)\](?::([0-9]{1,5}))?|([^:]*):([0-9]{1,5})", rest):
        host, port = found[1] or found[3] or "", found[2] or found[4] or port
    destination = user if at else "root", host.lower(), int(port)
    check_destination(*destination)
    return destination


def check_destination(user: str, host: str, port: int) -> None:
    if not re.fullmatch(r"\w[\w.@\\-]{0,127}", user, re.ASCII):
        why = "the user's name is empty, or has a character that none has"
    elif not (re.fullmatch(r"\w[\w.-]{0,252}", host, re.ASCII) or _is_ipv6_address(host)):
        why = f"{host[:60]!r} is neither a host name nor an IP address"
    elif not 0 < port < 65536:
        why = f"there is no port {port}"
    else:
        return
    raise VmInvalidError(
        "invalid SSH destination", why=why, remedy="give USER@HOST or USER@HOST:PORT"
    )


def _is_ipv6_address(host: str) -> bool:
    with contextlib.suppress(ValueError):
        return ipaddress.IPv6Address(host).scope_id is None
    return False
