"""The frames by which a gateway whose node is stopped shows another host that it is alive.

The gateway sends beacons over its network to one *deputy* host, whose network service returns them.
It works only for :data:`LEASE_SECONDS` from sending a beacon that came back, so the deputy's node may
take over once that host has returned none for longer. Neither node has to run meanwhile.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Callable, Mapping
from ipaddress import ip_address
from typing import Final

from novacron.vm.networks.description import HostDescription, bridge_name, gateway_mac

ETHER_TYPE: Final = 0x88B6  # for local use; the port filter keeps it from and to guests
LEASE_SECONDS: Final = 9.0
"""The same as a running node gives its gateways."""
_BEACON, _ECHO = b"NCB?", b"NCB!"
_FRAME: Final = struct.Struct("!4sd16s")  # kind, time of sending, the deputy's address
_MAX_FRAMES: Final = 10_000


class Beacons:
    """Both ends of the exchange. *deputies* are host addresses by network id."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.socket = socket.socket(
            socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.htons(ETHER_TYPE)
        )
        self._now = now
        self._opened_at = now()  # a predecessor may have returned a beacon until then
        self._returned_at: dict[int, float] = {}

    def silent_seconds(self, network: int) -> float:
        """Return for how long this host has certainly returned no beacon of *network*."""
        return self._now() - self._returned_at.get(network, self._opened_at)

    def send(self, deputies: Mapping[int, str]) -> None:
        for network, deputy in deputies.items():
            self._send(network, "ff" * 6, _FRAME.pack(_BEACON, self._now(), _packed(deputy)))

    def receive(self, host: HostDescription, deputies: Mapping[int, str]) -> dict[int, float]:
        """Return the beacons for this *host*; report the deadlines that its own have earned."""
        networks = {bridge_name(network.id): network.id for network in host.private_networks()}
        deadlines = {}
        for _ in range(_MAX_FRAMES):
            try:
                frame, (bridge, *_) = self.socket.recvfrom(_FRAME.size)
            except OSError:
                break
            if (network := networks.get(bridge)) is None or len(frame) < _FRAME.size:
                continue
            kind, sent_at, deputy = _FRAME.unpack(frame)
            if kind == _BEACON and host.address and deputy == _packed(str(host.address)):
                self._returned_at[network] = self._now()
                self._send(network, gateway_mac(network), _FRAME.pack(_ECHO, sent_at, deputy))
            is_echo = kind == _ECHO and network in deputies and sent_at <= self._now()
            if is_echo and deputy == _packed(deputies[network]):
                deadlines[network] = sent_at + LEASE_SECONDS
        return deadlines

    def _send(self, network: int, mac: str, frame: bytes) -> None:
        receiver = bytes.fromhex(mac.replace(":", ""))
        with contextlib.suppress(OSError):  # as if it were lost
            self.socket.sendto(frame, (bridge_name(network), ETHER_TYPE, 0, 0, receiver))


def _packed(address: str) -> bytes:
    return ip_address(address).packed.rjust(16, b"\0")
