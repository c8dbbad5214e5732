"""Tries the paths to the peers in both directions: who responds, and which packets arrive.

``novacron doctor`` and ``novacron node address`` use it. It connects to the ports that the nodes
really use, so it also finds a firewall.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Final, Literal

import trio

from novacron.dwcp import Dwcp
from novacron.dwcp.amst.links import packet_trial
from novacron.dwcp.amst.links.connector import Connector
from novacron.dwcp.amst.links.listener import open_data_listener
from novacron.environment.ports import PortTakenError
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.tcp_tls import TlsDialer, TlsIncoming, TlsListener, open_tls_listener
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Node, Peers, UnknownRequestError
from novacron.orchestration.nodes.addresses.nics import find_egress
from novacron.parsing.address import is_address, split_address
from novacron.record import Record
from novacron.security import Security
from novacron.vm.errors import VmUnavailableError

MAX_PEERS: Final = 100
"""All are probed at once, so that the time does not grow with their number."""
LIMIT_SECONDS: Final = 20.0
"""For all peers together; below ``api.request_timeout``."""
DIAL_SECONDS: Final = 5.0
"""So that a host that is off does not use up that limit."""
HANDSHAKE_SECONDS: Final = 5.0
SAFE_MTU: Final = 1280
"""The least that IPv6 allows. The handshake keeps to it, so that a wrong MTU cannot stop it."""
USUAL_MTU: Final = 1500

PathName = Literal["first", "second"]


class Crossing(PeerMessage):
    """What one direction of a path has shown. Sizes are those of IP packets, like an MTU."""

    why: str = ""
    """Why the peer's ports were not reached."""
    stranger: str = ""
    """The name of another node that responded instead."""
    local_host: str = ""
    nic: str = ""
    nic_mtu: int = 0
    sent_bytes: int = 0
    """The full-size packet; 0 if none was sent."""
    arrived_bytes: int = 0
    """The largest packet that arrived."""
    is_lost: bool = False
    """Whether the full-size packet vanished, and no router said so."""


class _Probe(PeerMessage):
    """Connect to the caller: to its *second* address, or without one to its first."""

    second: str = ""
    data_port: int = 0


class _Probed(PeerMessage):
    crossing: Crossing
    second: str = ""
    data_port: int = 0


PROBE_PATH: Final = PeerCall("host.probe_path", _Probe, _Probed)


class PathResult(Record):
    peer: Node
    inbound: Crossing | None = None
    """From the peer to this node; None if the peer could not be asked."""
    outbound: Crossing | None = None
    """None also if the peer has no address on this network."""
    is_older: bool = False
    """Whether the peer's release cannot probe."""


class PathProbe:
    def __init__(
        self, network: Network, security: Security, dwcp: Dwcp | None, peers: Peers
    ) -> None:
        self.network = network
        self._security = security
        self._dwcp = dwcp
        self._peers = peers
        PROBE_PATH.serve(peers, self._probe_caller)

    async def probe(self, name: PathName) -> list[PathResult]:
        """Probe the path *name* to each peer that has it; :mod:`.faults` judges the results."""
        paths = self.network.paths
        peers = [
            one for one in self._peers.all_nodes() if name == "first" or len(paths.to(one.id)) > 1
        ]
        return await self._probe_each(peers, paths.own_second if name == "second" else "")

    async def try_address(self, address: str) -> list[PathResult]:
        """Probe all peers as if *address* were the second. Raises NetworkError if it cannot bind."""
        second_of = self.network.members.second_address_of
        peers = sorted(self._peers.all_nodes(), key=lambda one: not second_of(one.id))
        async with self._listening_at(address):
            return await self._probe_each(peers, address)

    @property
    def _data_port(self) -> int:
        return 0 if self._dwcp is None else self._dwcp.port

    async def _probe_each(self, peers: list[Node], second: str) -> list[PathResult]:
        async def probe_both_ways(peer: Node) -> PathResult:
            with trio.move_on_after(DIAL_SECONDS) as dialling:
                await self.network.reach(peer.id)
            if dialling.cancelled_caught:
                return PathResult(peer)
            request = _Probe(second=second, data_port=self._data_port)
            theirs = await PROBE_PATH.call(self._peers, peer.id, request)
            if second and not theirs.second:
                return PathResult(peer, theirs.crossing)
            host = theirs.second if second else ""
            ours = await self._cross(peer.id, host, second, theirs.data_port)
            return PathResult(peer, theirs.crossing, ours)

        asked = peers[:MAX_PEERS]
        results, failures = await ask_each(asked, probe_both_ways, limit_seconds=LIMIT_SECONDS)
        return [
            results.get(peer)
            or PathResult(peer, is_older=isinstance(failures[peer], UnknownRequestError))
            for peer in asked
        ]

    async def _probe_caller(self, caller: str, request: _Probe) -> _Probed:
        own_second = self.network.paths.own_second
        source = own_second if request.second else ""
        crossing = await self._cross(caller, request.second, source, request.data_port)
        return _Probed(crossing=crossing, second=own_second, data_port=self._data_port)

    async def _cross(self, peer: str, second: str, source: str, data_port: int) -> Crossing:
        """Connect from *source* to the address *second* of a peer, or else to its first."""
        address = self.network.members.address_of(peer)
        if not is_address(address):
            raise VmUnavailableError(
                "cannot probe the path to a node",
                why="it has not advertised an address",
                remedy="set network.advertise_address on that node",
            )
        first, port = split_address(address)
        host = second or first
        if source and (":" in source) != (":" in host):
            return Crossing(why=f"{source} and {host} are of different IP families")
        try:
            connection = await packet_trial.connect(host, port, source, SAFE_MTU)
        except OSError as exc:
            return Crossing(why=f"cannot connect to {host} port {port}: {exc.strerror or exc}")
        with connection:
            local, remote = Connector.ends_of(connection.fileno())
            try:
                found = await self._identify(connection, host)
            except NovaCronError as exc:
                why = (
                    f"no node of this cluster responds at {host} port {port}: {exc.why or exc.what}"
                )
                return Crossing(why=why)
        if found != peer:
            name = self.network.members.name_of(found)
            return Crossing(why=f"{name} responds at {host}", stranger=name)
        egress = await find_egress(remote, local)
        reached = Crossing(local_host=local, nic=egress.nic, nic_mtu=egress.mtu)
        return await _with_packets(reached, host, data_port, source) if data_port else reached

    async def _identify(self, connection: trio.socket.SocketType, host: str) -> str:
        """Return the id in the other end's certificate. No session follows: it would replace one."""
        certificates = self._security.certificates
        with trio.move_on_after(HANDSHAKE_SECONDS):
            dialer = TlsDialer(certificates.client_context)
            stream = await dialer.secure(trio.SocketStream(connection), host)
            async with contextlib.aclosing(stream):
                identity = await trio.to_thread.run_sync(
                    certificates.identify, stream.peer_certificate, stream.peer_chain
                )
                return identity.node_id
        raise VmUnavailableError(
            "the TLS handshake timed out", remedy="check which program listens on that port"
        )

    @contextlib.asynccontextmanager
    async def _listening_at(self, address: str) -> AsyncIterator[None]:
        """Respond to probes at *address*, on those ports that the node does not cover already."""
        port = split_address(self.network.address or "")[1]
        contexts = self._security.certificates.server_context
        with contextlib.ExitStack() as stack:
            peer_port = data_port = None
            # If it is another program that has the port, the peers find that out.
            with contextlib.suppress(PortTakenError):
                peer_port = await open_tls_listener(address, port, contexts)
                stack.callback(peer_port.close)
            with contextlib.suppress(PortTakenError):
                if self._data_port:
                    data_port = await open_data_listener(address, self._data_port)
                    stack.callback(data_port.close)
            async with trio.open_nursery() as nursery:
                if peer_port is not None:
                    nursery.start_soon(_shake_hands, peer_port)
                if data_port is not None:
                    nursery.start_soon(data_port.confirm_trials)
                yield
                nursery.cancel_scope.cancel()


async def _shake_hands(listener: TlsListener) -> None:
    slots = trio.Semaphore(2 * MAX_PEERS)

    async def shake(incoming: TlsIncoming) -> None:
        try:
            with trio.move_on_after(HANDSHAKE_SECONDS), contextlib.suppress(NovaCronError):
                await (await incoming.handshake()).aclose()
        finally:
            incoming.close()
            slots.release()

    async with trio.open_nursery() as nursery:
        while True:
            await slots.acquire()
            try:
                nursery.start_soon(shake, await listener.accept())
            except NovaCronError:
                slots.release()
                await trio.sleep(0.1)


async def _with_packets(reached: Crossing, host: str, port: int, source: str) -> Crossing:
    """Send a full-size packet, and beside it smaller ones, which tell a wrong MTU from a dead port."""
    sizes = [0, *(mtu for mtu in (USUAL_MTU, SAFE_MTU) if mtu < reached.nic_mtu)]
    trials, _ = await ask_each(sizes, lambda mtu: packet_trial.try_packet(host, port, source, mtu))
    full, arrived_bytes = trials[0], max(one.arrived_bytes for one in trials.values())
    return Crossing(
        why="" if arrived_bytes else f"at {host}, {full.why}",
        local_host=reached.local_host,
        nic=reached.nic,
        nic_mtu=reached.nic_mtu,
        sent_bytes=full.sent_bytes,
        arrived_bytes=arrived_bytes,
        is_lost=bool(full.sent_bytes) and not full.arrived_bytes,
    )
