"""Tests the tunnels of a private network with full-size frames between temporary ports."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator
from typing import Final

import trio

from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.networks.description import VXLAN_PORT, WIREGUARD_DEVICE, WIREGUARD_PORT
from novacron.vm.networks.messages import Obstacle
from novacron.vm.spec import Nic, Vm

ECHO_SECONDS: Final = 5.0
SEND_INTERVAL_SECONDS: Final = 0.1
_ETHER_TYPE: Final = b"\x88\xb5"  # reserved for local experiments
_VIRTIO_HEADER: Final = bytes(10)
_MAX_FRAME_BYTES: Final = 66000


class _Echo(PeerMessage):
    """Send full-size frames to a port in the network until it has answered."""

    network: str
    mac: str


ECHO: Final = PeerCall("network.echo", _Echo, Empty)


class TunnelProbe:
    def __init__(self, topology: NetworkTopology, host: HostNetworks, peers: Peers) -> None:
        self._topology = topology
        self._host = host
        self._peers = peers
        ECHO.serve(peers, self._call_until_answered)

    def peers_of(self, network: GuestNetwork) -> dict[str, str]:
        """Return the names of the connected nodes that have *network*, by id."""
        connected = self._peers.round_trips()
        return {
            id: node.name
            for id, node in self._host.peer_records().items()
            if id in connected and network.id in node.ready
        }

    async def obstacle(self, network: GuestNetwork) -> Obstacle | None:
        """Return which tunnels lose frames, if any does."""
        if not (failures := await self.failing_peers(network)):
            return None
        port = WIREGUARD_PORT if network.encrypted else VXLAN_PORT
        inner = f" and port {VXLAN_PORT} on {WIREGUARD_DEVICE}" if network.encrypted else ""
        return Obstacle(
            "network.tunnel",
            "; ".join(f"tunnel to {node}: {why}" for node, why in sorted(failures.items())),
            f"allow UDP port {port} between the hosts{inner}, and check the MTU of the path",
        )

    async def failing_peers(self, network: GuestNetwork) -> dict[str, str]:
        """Return, by node name, why frames do not pass to and from a connected node of *network*."""
        nodes = self.peers_of(network)
        if not nodes:
            return {}
        async with self._open_port(network) as (tap, mac), trio.open_nursery() as answering:
            answering.start_soon(_answer_frames, tap, mac)
            request = _Echo(network=network.name, mac=mac.hex())
            _, failures = await ECHO.call_each(self._peers, nodes, request)
            answering.cancel_scope.cancel()
        return {nodes[id]: error.why or error.what for id, error in failures.items()}

    async def _call_until_answered(self, caller: str, request: _Echo) -> Empty:
        network = self._topology.find(request.network)
        async with self._open_port(network) as (tap, mac):
            frame = bytes.fromhex(request.mac) + mac + _ETHER_TYPE + bytes(network.mtu)
            for _ in range(round(ECHO_SECONDS / SEND_INTERVAL_SECONDS)):
                _send_frame(tap, frame)
                with trio.move_on_after(SEND_INTERVAL_SECONDS):
                    await _receive_frame(tap, mac)
                    return Empty()
        raise VmUnresponsiveError(
            f"the tunnel of network {network.name} does not work",
            why=f"frames of {network.mtu} bytes are lost",
            remedy="check the firewalls and the MTU between the hosts",
        )

    @contextlib.asynccontextmanager
    async def _open_port(self, network: GuestNetwork) -> AsyncIterator[tuple[int, bytes]]:
        mac = b"\x06" + os.urandom(5)
        nic = Nic(kind="private", network=network.name, mac=mac.hex(":"), anti_spoofing=False)
        descriptors: list[int] = []
        try:
            port = await self._host.open_port(Vm(name="doctor", memory_bytes=0), nic)
            descriptors += (*port.taps, *port.vhosts)
            os.set_blocking(descriptors[0], False)
            yield descriptors[0], mac
        finally:
            self._host.nics.drop_opening(nic)
            for descriptor in descriptors:
                os.close(descriptor)


async def _answer_frames(tap: int, mac: bytes) -> None:
    while True:
        frame = await _receive_frame(tap, mac)
        _send_frame(tap, frame[6:12] + mac + frame[12:])


def _send_frame(tap: int, frame: bytes) -> None:
    with contextlib.suppress(OSError):
        os.write(tap, _VIRTIO_HEADER + frame)


async def _receive_frame(tap: int, mac: bytes) -> bytes:
    while True:
        await trio.lowlevel.wait_readable(tap)
        with contextlib.suppress(OSError):
            frame = os.read(tap, _MAX_FRAME_BYTES)[len(_VIRTIO_HEADER) :]
            if frame[:6] == mac and frame[12:14] == _ETHER_TYPE:
                return frame
