"""Copies a private network's NAT connections from one gateway to the next.

It speaks ctnetlink itself: the ``conntrack`` program cannot turn off window tracking for single
connections, and a gateway that missed the handshake does not know the window scale.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
import time
from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from typing import Annotated, Final, Literal

from pydantic import Field

from novacron.vm.errors import VmInvalidError
from novacron.vm.networks.description import Address, PortNumber, PrivateNetwork, Strict
from novacron.vm.networks.kernel.commands import TIMEOUT_SECONDS, CommandError
from novacron.vm.networks.kernel.gateway_plan import GatewayPlan
from novacron.vm.networks.kernel.host_interfaces import read_interfaces

MAX_CONNECTIONS: Final = 10_000
_MAX_UNANSWERED: Final = 2_000  # so that a port scan does not crowd out the rest
_READING_CPU_SECONDS: Final = 2.0

# From linux/netlink.h and linux/netfilter/{nfnetlink_conntrack,nf_conntrack_common,nf_conntrack_tcp}.h.
_NETLINK_NETFILTER: Final = 12
_NEW, _GET, _DELETE = 0x100, 0x101, 0x102
_REQUEST, _ACK, _DUMP, _CREATE = 0x1, 0x4, 0x300, 0x600
_ERROR, _DONE = 2, 3
_NESTED: Final = 0x8000
_ORIGINAL, _REPLY, _STATUS, _PROTOCOL_INFO, _SOURCE_NAT, _TIMEOUT = 1, 2, 3, 4, 6, 7
_DESTINATION_NAT, _ZONE = 13, 18
_SEEN_REPLY, _ASSURED, _CONFIRMED, _NAT = 0x2, 0x4, 0x8, 0x30
_SACK_AND_LIBERAL: Final = 0x02 | 0x08
_ESTABLISHED, _TIME_WAIT, _CLOSE = 3, 7, 8
_PROTOCOLS: Final = {"tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP}
_HEADER: Final = struct.Struct("=IHHII")
_ATTRIBUTE: Final = struct.Struct("=HH")


class Flow(Strict):
    """One direction of a connection, as its packets arrive at the gateway."""

    source: Address
    source_port: PortNumber
    destination: Address
    destination_port: PortNumber


class Connection(Strict):
    """A connection whose addresses the gateway translates."""

    protocol: Literal["tcp", "udp"]
    original: Flow
    reply: Flow
    replied: bool
    tcp_state: Annotated[int, Field(ge=0, le=9)] = 0
    """The kernel's number for it."""
    timeout_seconds: Annotated[int, Field(ge=1, lt=2**32)]


def export_connections(network: PrivateNetwork) -> list[Connection]:
    """Return the connections that another gateway can continue. Raises VmUnavailableError.

    Those through the host's own addresses cannot move. Beyond the bound, established TCP goes first.
    """
    own = _own_addresses(network)
    found = [
        connection
        for connection in _connections()
        if _belongs(connection, network)
        if connection.tcp_state not in (_TIME_WAIT, _CLOSE) and _can_move(connection, own)
    ]
    found.sort(key=lambda c: (c.tcp_state != _ESTABLISHED, not c.replied, -c.timeout_seconds))
    return found[:MAX_CONNECTIONS]


def import_connections(network: PrivateNetwork, connections: Iterable[Connection]) -> None:
    """Enter *connections*, in place of entries left from an earlier term. Raises VmError."""
    listed = list(connections)
    if len(listed) > MAX_CONNECTIONS or not all(_belongs(c, network) for c in listed):
        raise VmInvalidError(
            f"cannot take over the connections of network {network.name}",
            why=f"there are more than {MAX_CONNECTIONS}, or some belong to another network",
        )
    own = _own_addresses(network)
    with _connect() as link:
        for connection in listed:
            if _can_move(connection, own):
                _replace(link, connection)


def refresh_connections(plan: GatewayPlan) -> None:
    """Bring the entries in line with a gateway that starts or changes. Raises VmUnavailableError.

    NAT is decided by a connection's first packet, and a steady UDP flow never has another.
    """
    own = _own_addresses(plan.network)
    with _connect() as link:
        for connection in _connections(untranslated_udp=True):
            key = _flow(_ORIGINAL, connection.protocol, connection.original)
            if _is_outdated(connection, plan, own):
                _change(link, _DELETE, 0, connection, key, errno.ENOENT)
            elif connection.protocol == "tcp" and _belongs(connection, plan.network):
                # If it is from an earlier term, its connection has left the window since.
                _change(link, _NEW, 0, connection, key + _tcp_info(None), errno.ENOENT)


def _is_outdated(connection: Connection, plan: GatewayPlan, own: set[Address]) -> bool:
    original, reply = connection.original, connection.reply
    if original.destination in own or original.destination in plan.outside:
        targets = [
            (forward.target, forward.target_port)
            for forward in plan.forwards
            if (forward.protocol, forward.port) == (connection.protocol, original.destination_port)
            if forward.target.version == original.destination.version
            if forward.listen.is_unspecified or forward.listen == original.destination
        ]
        if _is_guest(reply.source, plan.network):
            return (reply.source, reply.source_port) not in targets
        return bool(targets) and reply.source == original.destination
    # What remains are the guests' own connections, and those to an address that is gone.
    if _is_guest(reply.source, plan.network):
        return original.destination != reply.source
    return (
        _belongs(connection, plan.network)
        and original.destination == reply.source
        and reply.destination not in own
        and reply.destination not in plan.outside
    )


def _is_guest(address: Address, network: PrivateNetwork) -> bool:
    return any(address in router.network and address != router.ip for router in network.routers)


def _belongs(connection: Connection, network: PrivateNetwork) -> bool:
    original, reply = connection.original, connection.reply
    ends = (original.source, original.destination, reply.source, reply.destination)
    outbound = _is_guest(original.source, network) and original.source != reply.destination
    inbound = _is_guest(reply.source, network) and original.destination != reply.source
    return len({end.version for end in ends}) == 1 and (outbound or inbound)


def _own_addresses(network: PrivateNetwork) -> set[Address]:
    """Return the addresses that stay with this host; those of a gateway move."""
    outside = network.gateway.outside_addresses if network.gateway else ()
    interfaces = [interface for interface in read_interfaces() if not interface.is_guest_bridge]
    addresses = [address for interface in interfaces for address in interface.addresses]
    return {a.ip for a in addresses if a.ip not in outside or a.network.num_addresses > 1}


def _can_move(connection: Connection, own: set[Address]) -> bool:
    flows = (connection.original, connection.reply)
    return not any(flow.destination in own for flow in flows)


def _connections(*, untranslated_udp: bool = False) -> Iterator[Connection]:
    """Yield the host's translated connections, as many as can be read without missing a renewal."""
    deadline, unanswered = time.thread_time() + _READING_CPU_SECONDS, 0
    with _connect() as link:
        for message in _exchange(link, _GET, _DUMP, socket.AF_UNSPEC, b""):
            if time.thread_time() > deadline:
                return
            entry = _parse(message[4:])
            status = int.from_bytes(entry[_STATUS])
            wanted = status & _NAT or (untranslated_udp and _PROTOCOL_INFO not in entry)
            if wanted and not status & _SEEN_REPLY:
                unanswered += 1
                wanted = unanswered <= _MAX_UNANSWERED
            if wanted and _ZONE not in entry and (connection := _read_connection(entry)):
                yield connection


def _read_connection(entry: dict[int, bytes]) -> Connection | None:
    number = _parse(_parse(entry[_ORIGINAL])[2])[1][0]
    tcp = _parse(_parse(entry.get(_PROTOCOL_INFO, b"")).get(1, b""))
    if number not in _PROTOCOLS.values():
        return None
    try:
        return Connection(
            protocol="tcp" if number == socket.IPPROTO_TCP else "udp",
            original=_read_flow(entry[_ORIGINAL]),
            reply=_read_flow(entry[_REPLY]),
            replied=bool(int.from_bytes(entry[_STATUS]) & _SEEN_REPLY),
            tcp_state=int.from_bytes(tcp.get(1, b"")),
            timeout_seconds=int.from_bytes(entry.get(_TIMEOUT, b"")),
        )
    except ValueError:  # port 0, or just expired
        return None


def _read_flow(data: bytes) -> Flow:
    parts = _parse(data)
    source, destination = (value for _, value in sorted(_parse(parts[1]).items()))
    ports = _parse(parts[2])
    return Flow(
        source=ip_address(source),
        source_port=int.from_bytes(ports[2]),
        destination=ip_address(destination),
        destination_port=int.from_bytes(ports[3]),
    )


def _replace(link: socket.socket, connection: Connection) -> None:
    protocol, original, reply = connection.protocol, connection.original, connection.reply
    # The kernel derives the reply from the untranslated one and the translations.
    untranslated = Flow(
        source=original.destination,
        source_port=original.destination_port,
        destination=original.source,
        destination_port=original.source_port,
    )
    status = _CONFIRMED | (_SEEN_REPLY | _ASSURED if connection.replied else 0)
    entry = b"".join(
        (
            _flow(_ORIGINAL, protocol, original),
            _flow(_REPLY, protocol, untranslated),
            _attribute(_STATUS, status.to_bytes(4)),
            _attribute(_TIMEOUT, connection.timeout_seconds.to_bytes(4)),
            _translation(_SOURCE_NAT, reply.destination, reply.destination_port),
            _translation(_DESTINATION_NAT, reply.source, reply.source_port),
            _tcp_info(connection.tcp_state) if protocol == "tcp" else b"",
        )
    )
    for flow in (original, reply):
        _change(link, _DELETE, 0, connection, _flow(_ORIGINAL, protocol, flow), errno.ENOENT)
    # If an active gateway has picked the connection up just now, that entry stays.
    _change(link, _NEW, _CREATE, connection, entry, errno.EEXIST)


def _flow(kind: int, protocol: str, flow: Flow) -> bytes:
    first = 1 if flow.source.version == 4 else 3
    addresses = (
        _attribute(first, flow.source.packed),
        _attribute(first + 1, flow.destination.packed),
    )
    ports = (
        _attribute(1, bytes([_PROTOCOLS[protocol]])),
        _attribute(2, flow.source_port.to_bytes(2)),
        _attribute(3, flow.destination_port.to_bytes(2)),
    )
    return _nest(kind, _nest(1, *addresses), _nest(2, *ports))


def _translation(kind: int, address: Address, port: int) -> bytes:
    ports = _nest(3, _attribute(1, port.to_bytes(2)))
    return _nest(kind, _attribute(1 if address.version == 4 else 4, address.packed), ports)


def _tcp_info(state: int | None) -> bytes:
    flags = bytes((_SACK_AND_LIBERAL, _SACK_AND_LIBERAL))  # the value and its mask
    known = b"" if state is None else _attribute(1, bytes([state]))
    return _nest(_PROTOCOL_INFO, _nest(1, known, _attribute(4, flags), _attribute(5, flags)))


def _attribute(kind: int, value: bytes) -> bytes:
    return _ATTRIBUTE.pack(4 + len(value), kind) + value + bytes(-len(value) % 4)


def _nest(kind: int, *attributes: bytes) -> bytes:
    return _attribute(kind | _NESTED, b"".join(attributes))


def _parse(data: bytes) -> dict[int, bytes]:
    found, offset = {}, 0
    while offset < len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, offset)
        found[kind & 0x3FFF] = data[offset + 4 : offset + length]
        offset += length + -length % 4
    return found


def _connect() -> socket.socket:
    try:
        link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
    except OSError as exc:
        raise _failure(exc) from exc
    link.settimeout(TIMEOUT_SECONDS)
    return link


def _change(
    link: socket.socket, kind: int, flags: int, of: Connection, payload: bytes, harmless: int
) -> None:
    family = socket.AF_INET if of.original.source.version == 4 else socket.AF_INET6
    list(_exchange(link, kind, flags | _ACK, family, payload, harmless))


def _exchange(
    link: socket.socket, kind: int, flags: int, family: int, payload: bytes, harmless: int = 0
) -> Iterator[bytes]:
    """Send a request and yield its responses; the error number *harmless* counts as success."""
    payload = bytes((family, 0, 0, 0)) + payload
    try:
        link.send(_HEADER.pack(_HEADER.size + len(payload), kind, _REQUEST | flags, 1, 0) + payload)
        while True:
            data, offset = link.recv(1 << 16), 0
            while offset < len(data):
                length, response, *_ = _HEADER.unpack_from(data, offset)
                content = data[offset + _HEADER.size : offset + length]
                offset += length + -length % 4
                if response in (_ERROR, _DONE):
                    code = -struct.unpack_from("=i", content)[0]
                    if code not in (0, harmless):
                        raise OSError(code, os.strerror(code))
                    return
                yield content
    except OSError as exc:
        raise _failure(exc) from exc


def _failure(exc: OSError) -> CommandError:
    return CommandError(
        "cannot access the kernel's connection tracking table",
        why=str(exc),
        remedy="modprobe -a nf_conntrack_netlink nf_nat",
    )
