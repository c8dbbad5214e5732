"""Gratuitous ARP and unsolicited neighbour advertisements, which tell a link that an address moved."""

from __future__ import annotations

import socket
import struct
from ipaddress import IPv6Address
from typing import Final

from novacron.vm.networks.description import Address

_ALL_NODES: Final = IPv6Address("ff02::1").packed
_ROUTER, _OVERRIDE = 0x80, 0x20


def announce(interface: str, mac: str, address: Address, *, router: bool) -> None:
    """Send one announcement. Raises OSError."""
    source = bytes.fromhex(mac.replace(":", ""))
    if address.version == 4:
        request = struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1)
        frame = b"\xff" * 6 + source + b"\x08\x06" + request
        frame += source + address.packed + bytes(6) + address.packed
    else:
        frame = b"\x33\x33\0\0\0\x01" + source + b"\x86\xdd"
        frame += _advertisement(source, address.packed, _OVERRIDE | (_ROUTER if router else 0))
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK) as link:
        link.sendto(frame, (interface, int.from_bytes(frame[12:14])))


def _advertisement(mac: bytes, address: bytes, flags: int) -> bytes:
    body = struct.pack("!B3x", flags) + address + b"\x02\x01" + mac
    kind, length = b"\x88\0", 4 + len(body)
    summed = address + _ALL_NODES + struct.pack("!II", length, socket.IPPROTO_ICMPV6) + kind + body
    checksum = -int.from_bytes(summed) % 0xFFFF
    header = struct.pack("!IHBB", 6 << 28, length, socket.IPPROTO_ICMPV6, 255)
    return header + address + _ALL_NODES + kind + checksum.to_bytes(2) + body
