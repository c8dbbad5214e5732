"""Asks the kernel through which interface packets to a peer leave, and what lies below that."""

from __future__ import annotations

import fcntl
import socket
import struct
from collections.abc import Mapping
from typing import Final

import trio

from novacron.record import Record
from novacron.vm.networks.kernel.interfaces import Interface

_RTM_NEWROUTE: Final = 24
_RTM_GETROUTE: Final = 26
_NLM_F_REQUEST: Final = 1
_RTA_DST, _RTA_SRC, _RTA_OIF = 1, 2, 4
_HEADER: Final = struct.Struct("=IHHII")
_ROUTE: Final = struct.Struct("=BBB9x")  # struct rtmsg: the family, and both prefix lengths
_ATTRIBUTE: Final = struct.Struct("=HH")
_SIOCGIFMTU: Final = 0x8921
_INTERFACE_REQUEST: Final = struct.Struct("16si20x")
_STACKED_KINDS: Final = ("vlan", "macvlan", "ipvlan")


class Egress(Record):
    nic: str = ""
    """Empty if there is no route."""
    mtu: int = 0


async def find_egress(remote: str, local: str) -> Egress:
    """Return the interface for packets between two IP addresses, like ``ip route get``."""
    family = socket.AF_INET6 if ":" in remote else socket.AF_INET
    try:
        ends = [socket.inet_pton(family, host) for host in (remote, local)]
        body = _ROUTE.pack(family, 8 * len(ends[0]), 8 * len(ends[1]))
        for kind, end in zip((_RTA_DST, _RTA_SRC), ends, strict=True):
            body += _ATTRIBUTE.pack(_ATTRIBUTE.size + len(end), kind) + end
        header = _HEADER.pack(_HEADER.size + len(body), _RTM_GETROUTE, _NLM_F_REQUEST, 1, 0)
        with trio.socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
            await kernel.send(header + body)
            name = socket.if_indextoname(_interface_index(await kernel.recv(8192)))
            request = _INTERFACE_REQUEST.pack(name.encode(errors="surrogateescape"), 0)
            _, mtu = _INTERFACE_REQUEST.unpack(fcntl.ioctl(kernel.fileno(), _SIOCGIFMTU, request))
    except OSError:
        return Egress()
    return Egress(name, mtu)


def _interface_index(response: bytes) -> int:
    """Return the index of a route's interface; 0, which none has, for an error."""
    size, kind, *_ = _HEADER.unpack_from(response)
    at = _HEADER.size + _ROUTE.size
    while kind == _RTM_NEWROUTE and at + _ATTRIBUTE.size <= size:
        length, attribute = _ATTRIBUTE.unpack_from(response, at)
        if attribute == _RTA_OIF:
            return int(struct.unpack_from("=I", response, at + _ATTRIBUTE.size)[0])
        at += max(_ATTRIBUTE.size, (length + 3) & ~3)
    return 0


def shared_nic(first: str, second: str, interfaces: Mapping[str, Interface]) -> str:
    """Return the topmost interface that both are or stand on, as two VLANs on a bond do, or ""."""
    below_second = _with_lower(second, interfaces)
    return next((name for name in _with_lower(first, interfaces) if name in below_second), "")


def _with_lower(name: str, interfaces: Mapping[str, Interface]) -> list[str]:
    found = [name]
    for upper in found:  # It grows meanwhile.
        lower = [one.name for one in interfaces.values() if one.master == upper]
        if (own := interfaces.get(upper)) and own.kind in _STACKED_KINDS and own.parent:
            lower.append(own.parent)
        found += [one for one in lower if one not in found]
    return found
