"""Hand-made Ethernet frames, and a bridge whose ports are veths that a test sends them through."""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
import struct
import time
from ipaddress import ip_address

from novacron.vm.networks.description import port_name
from novacron.vm.networks.kernel.commands import run
from tests.waiting import DEADLINE

SYN, ACK = 0x02, 0x10
_SO_SNDBUFFORCE = 32
RARP = b"\x80\x35" + bytes(28)
Transport = tuple[int, bytes]  # the protocol number, and what follows the IP header


def octets(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def arp(mac: str, address: str) -> bytes:
    header = struct.pack("!HHHBBH", 0x0806, 1, 0x0800, 6, 4, 2)
    return header + octets(mac) + ip_address(address).packed + bytes(10)


def ip(source: str, target: str, transport: Transport, fragment: int | None = None) -> bytes:
    """Return an IPv4 or IPv6 packet; *fragment* is an offset in units of 8 bytes."""
    protocol, payload = transport
    addresses = ip_address(source).packed + ip_address(target).packed
    if ":" in source:
        if fragment is not None:
            protocol, payload = 44, struct.pack("!BxHI", protocol, fragment << 3 | 1, 7) + payload
        header = struct.pack("!HIHBB", 0x86DD, 6 << 28, len(payload), protocol, 255)
        return header + addresses + payload
    offset = 0 if fragment is None else 0x2000 | fragment
    header = struct.pack("!BxHHHBB", 0x45, 20 + len(payload), 7, offset, 64, protocol)
    checksum = -int.from_bytes(header + addresses) % 0xFFFF
    return b"\x08\x00" + header + checksum.to_bytes(2) + addresses + payload


def tcp(port: int, flags: int = SYN) -> Transport:
    return 6, struct.pack("!HH8xBB6x", 40000, port, 5 << 4, flags)


def udp(source_port: int, port: int, data: bytes = b"") -> Transport:
    return 17, struct.pack("!HHH2x", source_port, port, 8 + len(data)) + data


def dhcp(client: str) -> Transport:
    return udp(68, 67, bytes(28) + octets(client) + bytes(206))


def icmp(kind: int, id: int = 0) -> Transport:
    return 1, struct.pack("!B3xH2x", kind, id)


def icmpv6(kind: int, target: str = "::", id: int = 0) -> Transport:
    return 58, struct.pack("!B3xH2x", kind, id) + ip_address(target).packed


def behind_options(transport: Transport) -> Transport:
    """Put an IPv6 destination options header before *transport*."""
    return 60, bytes((transport[0], 0, 1, 4, 0, 0, 0, 0)) + transport[1]


class Hub(contextlib.ExitStack):
    """A bridge that floods every frame. A port is named by its MAC address, or else by its name."""

    def __init__(self, *ports: str) -> None:
        super().__init__()
        self._numbers = itertools.count(1)
        lines = ["link add hub up type bridge"]
        ends = {port: f"end{number}" for number, port in enumerate((*ports, "marker"))}
        for port, end in ends.items():
            name = port_name(port) if ":" in port else port
            lines += [
                f"link add {name} master hub up type veth peer name {end}",
                f"link set {name} type bridge_slave learning off",
                f"link set {end} up",
            ]
        run("ip", "-batch", "-", stdin="\n".join(lines))
        self._ends = {}
        for port, end in ends.items():
            self._ends[port] = self.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
            # Frames count against the sender while they are queued, and would block it.
            self._ends[port].setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, 1 << 26)
            self._ends[port].bind((end, 3))
        # A bridge forwards only once the kernel has noticed the carrier.
        wait_until_forwarding(len(ends))

    def send(self, sender: str, packet: bytes, mac: str = "") -> bytes:
        """Send *packet*, which begins with its EtherType; return the frame's unique destination."""
        target = b"\x02\xaa" + next(self._numbers).to_bytes(4)
        source = mac or (sender if ":" in sender else "02:00:00:00:00:99")
        self._ends[sender].send(target + octets(source) + packet)
        return target

    def passes(self, sender: str, receiver: str, packet: bytes, mac: str = "") -> bool:
        """Return whether a frame arrives before one that follows it and that no filter drops."""
        listener = self._ends[receiver]
        listener.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            while True:
                listener.recv(1)
        listener.settimeout(DEADLINE)
        # The kernel keeps frames in order only on one CPU.
        cpus = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(cpus)})
        try:
            frame, marker = self.send(sender, packet, mac), self.send("marker", RARP)
        finally:
            os.sched_setaffinity(0, cpus)
        return frame in iter(lambda: listener.recv(6), marker)


def wait_until_forwarding(ports: int) -> None:
    deadline = time.monotonic() + DEADLINE
    while run("bridge", "link").count("state forwarding") < ports:
        assert time.monotonic() < deadline, "the bridge's ports do not come up"
        time.sleep(0.01)
