"""Builds and reads the few packets with which a probe imitates a guest."""

from __future__ import annotations

import socket
import struct
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from novacron.vm.networks.description import Address

PROBE_MAC: Final = "06:4e:43:00:00:01"
"""The DHCP client whose inquiries every gateway answers."""
_HTTPS_PORT: Final = 443  # the likeliest to be allowed where a firewall admits only some ports
_HOP_LIMIT: Final = 2  # enough to be forwarded once
_DHCP_INFORM, _DHCPV6_INFORMATION_REQUEST, _SYN = 8, 11, 0x02
_SOLICITATION, _ADVERTISEMENT = 135, b"\x88"


def ethernet(source: str, target: str, packet: bytes) -> bytes:
    """Return the frame for an IP packet; for an empty one, a frame that nobody acts on."""
    kind = {4: b"\x08\x00", 6: b"\x86\xdd"}[packet[0] >> 4] if packet else b"\x88\xb5"
    return _octets(target) + _octets(source) + kind + packet.ljust(46, b"\0")


def connection_request(source: Address, target: Address, sequence: int) -> bytes:
    """Return a TCP SYN. Its *sequence* number identifies it, also after NAT."""
    header = struct.pack(
        "!HHIIBBH4x", _port(sequence), _HTTPS_PORT, sequence, 0, 5 << 4, _SYN, 1024
    )
    return _ip(source, target, socket.IPPROTO_TCP, header, checksum_at=16)


def dns_query(source: Address, server: Address, name: str, id: int) -> bytes:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack("!HHH6x", id & 0xFFFF, 0, 1) + labels + struct.pack("!xHH", 1, 1)
    return _udp(source, server, (_port(id), 53), query)


def is_dns_answer(frame: bytes, id: int) -> bool:
    return _udp_payload(frame, 53)[:2] == (id & 0xFFFF).to_bytes(2)


def dhcp_inquiry(client: Address, id: int) -> bytes:
    """Return a request for options, which takes no lease, addressed as a guest's first request is."""
    if client.version == 6:
        message = bytes([_DHCPV6_INFORMATION_REQUEST]) + id.to_bytes(4)[1:]
        return _udp(IPv6Address("fe80::4e43:1"), IPv6Address("ff02::1:2"), (546, 547), message)
    message = struct.pack("!BBBxI4x4s12x208s", 1, 1, 6, id, client.packed, _octets(PROBE_MAC))
    message += b"\x63\x82\x53\x63" + bytes([53, 1, _DHCP_INFORM, 255])
    return _udp(IPv4Address(0), IPv4Address("255.255.255.255"), (68, 67), message.ljust(300, b"\0"))


def is_dhcp_answer(frame: bytes, id: int) -> bool:
    return _udp_payload(frame, 67)[4:8] == id.to_bytes(4)


def neighbour_solicitation(source: Address, target: Address) -> bytes:
    message = struct.pack("!B7x", _SOLICITATION) + target.packed
    return _ip(source, target, socket.IPPROTO_ICMPV6, message, checksum_at=2)


def is_neighbour_advertisement(frame: bytes, target: Address) -> bool:
    fields = frame[12:14], frame[20:21], frame[54:55], frame[62:78]
    return fields == (b"\x86\xdd", bytes([socket.IPPROTO_ICMPV6]), _ADVERTISEMENT, target.packed)


def _udp_payload(frame: bytes, source_port: int) -> bytes:
    protocol_at, start = (20, 54) if frame[12:14] == b"\x86\xdd" else (23, 34)
    is_udp = frame[protocol_at : protocol_at + 1] == bytes([socket.IPPROTO_UDP])
    matches = is_udp and frame[start : start + 2] == source_port.to_bytes(2)
    return frame[start + 8 :] if matches else b""


def _port(id: int) -> int:
    return 49152 + id % 16384


def _octets(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def _udp(source: Address, target: Address, ports: tuple[int, int], payload: bytes) -> bytes:
    datagram = struct.pack("!HHH2x", *ports, 8 + len(payload)) + payload
    return _ip(source, target, socket.IPPROTO_UDP, datagram, checksum_at=6)


def _ip(source: Address, target: Address, protocol: int, body: bytes, checksum_at: int) -> bytes:
    addresses = source.packed + target.packed
    checksum = _checksum(addresses + struct.pack("!HH", protocol, len(body)) + body)
    body = body[:checksum_at] + checksum + body[checksum_at + 2 :]
    if source.version == 6:
        hops = 255 if protocol == socket.IPPROTO_ICMPV6 else _HOP_LIMIT  # as discovery demands
        return struct.pack("!IHBB", 6 << 28, len(body), protocol, hops) + addresses + body
    header = struct.pack("!BxH4xBB", 0x45, 20 + len(body), _HOP_LIMIT, protocol)
    return header + _checksum(header + addresses) + addresses + body


def _checksum(data: bytes) -> bytes:
    # Never zero, which in UDP means that there is none.
    return (0xFFFF - int.from_bytes(data + bytes(len(data) % 2)) % 0xFFFF).to_bytes(2)
