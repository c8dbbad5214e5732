"""Whether the uplink of a host's bridge has a carrier, through bonds, VLANs and other bridges.

A bridge's own carrier says nothing, because every tap gives it one.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Mapping
from typing import Final

from novacron.record import Record
from novacron.vm.networks.kernel import netlink

# From linux/rtnetlink.h, linux/if_link.h and linux/if.h.
_GET_LINK: Final = 18
_NAME, _PARENT, _MASTER, _LINK_INFO, _PARENT_NAMESPACE, _INFO_KIND = 3, 5, 10, 18, 37, 1
_UP, _LOWER_UP = 0x1, 0x10000
_LINK: Final = struct.Struct("=4xiI4x")
_NO_UPLINKS: Final = ("tun", "dummy")
_GROUPS: Final = ("bridge", "bond", "team")


class Link(Record):
    name: str
    kind: str = ""
    """Such as "bridge" or "vlan"; empty for hardware."""
    is_up: bool = True
    has_carrier: bool = True
    master: str = ""
    parent: str = ""
    """The link that a VLAN device is on."""


def read_links() -> dict[str, Link]:
    """Return the links of the calling thread's network namespace. Blocks; raises OSError."""
    found = {}
    for body in netlink.exchange(socket.NETLINK_ROUTE, _GET_LINK, bytes(_LINK.size), netlink.DUMP):
        index, flags = _LINK.unpack_from(body)
        found[index] = flags, dict(netlink.attributes(body[_LINK.size :]))

    def name_at(value: bytes | None) -> str:
        index = struct.unpack("=i", value)[0] if value else 0
        return netlink.text(found[index][1][_NAME]) if index in found else ""

    links = {}
    for flags, fields in found.values():
        name = netlink.text(fields[_NAME])
        kind = dict(netlink.attributes(fields.get(_LINK_INFO, b""))).get(_INFO_KIND, b"")
        # A veth names its peer in the same field.
        has_parent = _PARENT_NAMESPACE not in fields and netlink.text(kind) == "vlan"
        links[name] = Link(
            name,
            netlink.text(kind),
            bool(flags & _UP),
            bool(flags & _LOWER_UP),
            name_at(fields.get(_MASTER)),
            name_at(fields.get(_PARENT)) if has_parent else "",
        )
    return links


def uplinks_of(name: str, links: Mapping[str, Link]) -> list[Link]:
    """Return the ports through which a bridge or a bond leaves the host."""
    ports = [one for one in links.values() if one.master == name and one.kind not in _NO_UPLINKS]
    # A veth leads to a container, unless this host has no NIC and so is in one itself.
    has_nic = any(not one.kind and one.name != "lo" for one in links.values())
    return [one for one in ports if one.kind != "veth" or not has_nic]


def why_cut_off(name: str, links: Mapping[str, Link]) -> str:
    """Return why no frame can leave the host through a link, or an empty string."""
    link = links[name]
    if not link.is_up:
        return f"{name} is down"
    # A bond without link monitoring keeps its carrier too.
    reasons = [why_cut_off(one.name, links) for one in uplinks_of(name, links)]
    if link.kind in _GROUPS and reasons and all(reasons):
        return ", ".join(sorted(reasons))
    if link.parent and (why := why_cut_off(link.parent, links)):
        return why
    return "" if link.has_carrier or link.kind == "bridge" else f"{name} has no carrier"
