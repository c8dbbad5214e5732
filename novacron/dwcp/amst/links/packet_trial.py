"""Finds out without privileges whether a full-size packet reaches a peer's data port.

It is one TCP segment, so it needs no port that firewalls do not already allow, and no offload can
merge or split it. The data listener confirms it with one byte.
"""

from __future__ import annotations

import socket
import struct
from typing import Final

import trio

from novacron.dwcp.amst.links.listener import TRIAL_GREETING
from novacron.record import Record

TIMEOUT_SECONDS: Final = 3.0
"""For each step. TCP repeats a packet three times in it, so a lone loss does not count."""
_TCP_INFO: Final = struct.Struct("5xB10xI")  # tcpi_options and tcpi_snd_mss
_HAS_TIMESTAMPS: Final = 1
_TIMESTAMP_BYTES: Final = 12
_HEADER_BYTES: Final = {socket.AF_INET: 40, socket.AF_INET6: 60}


class PacketTrial(Record):
    """Sizes are those of IP packets, like an MTU."""

    sent_bytes: int = 0
    """0 if there was no connection."""
    arrived_bytes: int = 0
    """Less than was sent if a router or the kernel made the packets smaller; 0 if none arrived."""
    why: str = ""
    """Why nothing arrived."""


async def connect(host: str, port: int, source: str = "", mtu: int = 0) -> trio.socket.SocketType:
    """Connect from *source*, with packets of at most *mtu* bytes both ways. Raises OSError."""
    failure = OSError(f"no response within {TIMEOUT_SECONDS:g} s")
    with trio.move_on_after(TIMEOUT_SECONDS):
        try:
            found = await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except UnicodeError as exc:
            raise OSError(f"{host!r} is not a host name") from exc
        for family, _, _, _, address in found:
            connection = trio.socket.socket(family, socket.SOCK_STREAM)
            try:
                if mtu:
                    segment_bytes = mtu - _HEADER_BYTES[family]
                    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, segment_bytes)
                if source:
                    await connection.bind((source, 0))
                await connection.connect(address)
            except BaseException as exc:
                connection.close()
                if not isinstance(exc, OSError):
                    raise
                failure = exc
            else:
                return connection
    raise failure


async def try_packet(host: str, port: int, source: str = "", mtu: int = 0) -> PacketTrial:
    """Send a packet as large as both ends allow, or of *mtu* bytes, to the data port *port*."""
    try:
        connection = await connect(host, port, source, mtu)
    except OSError as exc:
        return PacketTrial(why=f"cannot connect to port {port}: {exc.strerror or exc}")
    with connection:
        payload_bytes, sent_bytes = _segment_sizes(connection)
        why = f"packets of {sent_bytes} bytes are lost"
        with trio.move_on_after(TIMEOUT_SECONDS):
            try:
                await connection.send(TRIAL_GREETING.ljust(payload_bytes, b"\0"))
                is_confirmed = await connection.recv(1) == b"+"
            except OSError:
                is_confirmed = False
            if is_confirmed:
                return PacketTrial(sent_bytes, min(sent_bytes, _segment_sizes(connection)[1]))
            why = f"port {port} is not the data port of a node of this release"
        # Or the kernel would keep repeating the packet.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return PacketTrial(sent_bytes, 0, why)


def _segment_sizes(connection: trio.socket.SocketType) -> tuple[int, int]:
    """Return the payload of a full segment, and the size of its packet."""
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    options, payload_bytes = _TCP_INFO.unpack(info)
    timestamp_bytes = _TIMESTAMP_BYTES if options & _HAS_TIMESTAMPS else 0
    return payload_bytes, payload_bytes + timestamp_bytes + _HEADER_BYTES[connection.family]
