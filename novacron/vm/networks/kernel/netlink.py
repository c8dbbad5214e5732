"""The few netlink exchanges for which ``ip`` has no command, or only a costly one."""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Callable, Iterator
from typing import Final

from novacron.vm.networks.kernel.commands import TIMEOUT_SECONDS

# From linux/netlink.h, linux/rtnetlink.h, linux/if_link.h and linux/neighbour.h.
NETFILTER: Final = 12
GENERIC: Final = 16
DUMP: Final = 0x300
NESTED: Final = 0x8000
_REQUEST, _ACK, _CREATE_EXCLUSIVELY = 0x1, 0x4, 0x600
_ERROR, _DONE, _NEW_LINK, _NEW_NEIGHBOUR, _DELETE_NEIGHBOUR, _GET_NEIGHBOUR = 2, 3, 16, 28, 29, 30
_LINK_INFO, _INFO_KIND, _ALIAS, _TX_QUEUES, _NEIGHBOUR_MAC = 18, 1, 20, 31, 2
_LINK_NEIGHBOUR_AND_ADDRESS_GROUPS = 0x1 | 0x4 | 0x10 | 0x100
_NFTABLES_GROUP = 0x40
# From linux/netfilter/nf_tables.h: a table was changed, or a table, chain or rule deleted.
_NFTABLES_DAMAGE: Final = frozenset(10 << 8 | message for message in (0, 2, 5, 8))
_MAX_EVENTS = 10_000
_HEADER: Final = struct.Struct("=IHHII")
_ATTRIBUTE: Final = struct.Struct("=HH")


def attribute(kind: int, value: bytes) -> bytes:
    return _ATTRIBUTE.pack(4 + len(value), kind) + value + bytes(-len(value) % 4)


def attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the kind and value of each attribute in *data*."""
    offset = 0
    while offset < len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, offset)
        yield kind & 0x3FFF, data[offset + 4 : offset + length]
        offset += length + -length % 4


def text(value: bytes) -> str:
    return value.rstrip(b"\0").decode(errors="replace")


def _messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    offset = 0
    while offset < len(data):
        length, kind, *_ = _HEADER.unpack_from(data, offset)
        yield kind, data[offset + _HEADER.size : offset + length]
        offset += length + -length % 4


def exchange(protocol: int, kind: int, payload: bytes, flags: int = 0) -> list[bytes]:
    """Send a request to the kernel and return the payloads of its responses. Raises OSError."""
    header = _HEADER.pack(_HEADER.size + len(payload), kind, _REQUEST | _ACK | flags, 1, 0)
    found: list[bytes] = []
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as kernel:
        kernel.settimeout(TIMEOUT_SECONDS)
        kernel.send(header + payload)
        while True:
            for response, content in _messages(kernel.recv(1 << 16)):
                if response in (_ERROR, _DONE):
                    if code := -struct.unpack_from("=i", content)[0]:
                        raise OSError(code, os.strerror(code))
                    return found
                found.append(content)


def supports_link_kind(kind: str) -> bool:
    """Return whether the kernel has links of *kind*, loading their module. Raises OSError."""
    # An impossible number of queues, so that nothing is created. The kernel checks the kind first.
    request = (
        bytes(16)
        + attribute(_TX_QUEUES, struct.pack("=I", 2**31))
        + attribute(_LINK_INFO | NESTED, attribute(_INFO_KIND, kind.encode()))
    )
    try:
        exchange(socket.NETLINK_ROUTE, _NEW_LINK, request, _CREATE_EXCLUSIVELY)
    except OSError as exc:
        if exc.errno not in (errno.EOPNOTSUPP, errno.EINVAL):
            raise
        return exc.errno == errno.EINVAL
    return True


def set_alias(interface: str, alias: str) -> None:
    """Raises OSError."""
    link = struct.pack("=4xi8x", socket.if_nametoindex(interface))
    exchange(socket.NETLINK_ROUTE, _NEW_LINK, link + attribute(_ALIAS, alias.encode()))


class Changes:
    """Notices the kernel's events that *matter*, so that nobody need poll. Raises OSError."""

    def __init__(self, protocol: int, groups: int, matter: Callable[[int, bytes], bool]) -> None:
        self._matter = matter
        self.socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)
        try:
            self.socket.bind((0, groups))
        except OSError:
            self.socket.close()
            raise
        self.socket.setblocking(False)

    def take(self) -> bool:
        """Return whether anything may have changed since the last call."""
        changed = False
        for _ in range(_MAX_EVENTS):
            try:
                data = self.socket.recv(1 << 16)
            except BlockingIOError:
                return changed
            except OSError:  # the queue overflowed
                changed = True
            else:
                changed = changed or any(self._matter(*event) for event in _messages(data))
        return True


def link_changes() -> Changes:
    """Watch links, addresses and flood entries."""
    return Changes(socket.NETLINK_ROUTE, _LINK_NEIGHBOUR_AND_ADDRESS_GROUPS, _concerns_links)


def rule_losses() -> Changes:
    """Watch for NovaCron's nftables rules to be deleted or disabled."""
    return Changes(NETFILTER, _NFTABLES_GROUP, _damages_rules)


def _damages_rules(kind: int, content: bytes) -> bool:
    # Attribute 1 names the table.
    return kind in _NFTABLES_DAMAGE and b"novacron" in dict(attributes(content[4:])).get(1, b"")


def _concerns_links(kind: int, content: bytes) -> bool:
    """Return False for the neighbour entries that traffic creates and that expire."""
    if kind not in (_NEW_NEIGHBOUR, _DELETE_NEIGHBOUR, _GET_NEIGHBOUR):
        return True
    mac = dict(attributes(content[12:])).get(_NEIGHBOUR_MAC)
    return content[0] == socket.AF_BRIDGE and mac == bytes(6)
