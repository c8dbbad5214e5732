"""Finds the addresses that a guest claims in the frames that it sends. Pure.

The guest writes every byte, so no length is trusted, and only parsed addresses leave this module.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from novacron.record import Record

_LENGTH_BYTES: Final = 4
_ETHERNET_BYTES: Final = 14
_ARP, _IPV4, _IPV6 = b"\x08\x06", b"\x08\x00", b"\x86\xdd"
_VLAN_TAGS: Final = (b"\x81\x00", b"\x88\xa8")
_ARP_FOR_IPV4: Final = b"\x00\x01\x08\x00\x06\x04"
_UDP, _ICMPV6 = 17, 58
_TO_DHCP_SERVER: Final = b"\x00\x44\x00\x43"
_DHCP_COOKIE, _DHCP_COOKIE_AT = b"\x63\x82\x53\x63", 236
_PAD, _VENDOR_CLASS, _END = 0, 60, 255
_FIRMWARE: Final = (b"PXEClient", b"HTTPClient")
_ROUTER_SOLICITATION, _NEIGHBOUR_SOLICITATION, _NEIGHBOUR_ADVERTISEMENT = 133, 135, 136


class Claims(Record):
    addresses: tuple[str, ...]
    """Without link-local ones, which a NIC has unconfigured."""
    asks_dhcp: bool


def split_frames(stream: bytes, *, is_cut: bool) -> Iterator[bytes]:
    """Yield the frames of QEMU's stream, in which each follows its length.

    *is_cut*: a ring buffer has overwritten the start. The first whole frame is then the earliest
    from which the lengths lead exactly to the end.
    """
    offset = 0
    if is_cut:
        offset, starts = len(stream), {len(stream)}
        for at in reversed([found.start() for found in re.finditer(b"\0(?=\0)", stream)]):
            length = _length_at(stream, at)
            if length >= _ETHERNET_BYTES and at + _LENGTH_BYTES + length in starts:
                starts.add(offset := at)
    while offset < len(stream):
        first = offset + _LENGTH_BYTES
        offset = first + _length_at(stream, offset)
        yield stream[first:offset]


def _length_at(stream: bytes, offset: int) -> int:
    return int.from_bytes(stream[offset : offset + _LENGTH_BYTES])


def claims_in(stream: bytes, *, is_cut: bool) -> Claims:
    addresses, asks_dhcp = [], False
    for frame in split_frames(stream, is_cut=is_cut):
        at = _ETHERNET_BYTES - 2
        for _ in _VLAN_TAGS:
            at += 4 * (frame[at : at + 2] in _VLAN_TAGS)
        kind, packet = frame[at : at + 2], frame[at + 2 :]
        asks_dhcp |= kind == _IPV4 and _is_dhcp_of_guest(packet)
        own = _of_arp(packet) if kind == _ARP else _of_icmpv6(packet) if kind == _IPV6 else None
        if own and not (
            own.is_unspecified or own.is_link_local or own.is_loopback or own.is_multicast
        ):
            addresses.append(str(own))
    return Claims(tuple(dict.fromkeys(addresses)), asks_dhcp)


def _of_arp(packet: bytes) -> IPv4Address | None:
    if len(packet) < 28 or not packet.startswith(_ARP_FOR_IPV4):
        return None
    # Without a sender it is a probe, which asks whether the guest's own address is free.
    return IPv4Address(packet[14:18] if any(packet[14:18]) else packet[24:28])


def _of_icmpv6(packet: bytes) -> IPv6Address | None:
    if len(packet) < 48 or packet[6] != _ICMPV6:
        return None
    kind, source, target = packet[40], packet[8:24], packet[48:64]
    # A solicitation without a source is the detection of a duplicate of the guest's own address.
    if kind == _NEIGHBOUR_ADVERTISEMENT or (kind == _NEIGHBOUR_SOLICITATION and not any(source)):
        return IPv6Address(target) if len(target) == len(source) else None
    return IPv6Address(source) if kind in (_ROUTER_SOLICITATION, _NEIGHBOUR_SOLICITATION) else None


def _is_dhcp_of_guest(packet: bytes) -> bool:
    """A firmware that tries to boot from the network says nothing about the guest's settings."""
    if len(packet) < 20 or packet[9] != _UDP:
        return False
    datagram = packet[4 * (packet[0] & 0xF) :]
    options = datagram[8 + _DHCP_COOKIE_AT :]
    if not (datagram.startswith(_TO_DHCP_SERVER) and options.startswith(_DHCP_COOKIE)):
        return False
    at = len(_DHCP_COOKIE)
    while at + 1 < len(options) and options[at] != _END:
        if options[at] == _VENDOR_CLASS and options.startswith(_FIRMWARE, at + 2):
            return False
        at += 1 if options[at] == _PAD else 2 + options[at + 1]
    return True
