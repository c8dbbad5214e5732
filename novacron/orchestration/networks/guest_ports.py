"""Connects a node to a guest's TCP port. Only the gateway has a route into a private network."""

from __future__ import annotations

import contextlib
import json
import socket
from collections.abc import Sequence
from ipaddress import ip_address, ip_network
from typing import Final

import trio

from novacron.component import JsonObject
from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import Node, Peers, call_handler, unwrap_response
from novacron.orchestration.networks.host_fit import host_addresses
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.parsing.project_names import project_of
from novacron.units import MIB
from novacron.vm.errors import (
    ProjectRuleError,
    VmInvalidError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu import forward
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Nic, Vm

SERVICE: Final = "network.port"
"""A line of JSON in each direction, the request and its outcome, and then the connection's bytes."""
WINDOW_BYTES: Final = 4 * MIB
MAX_LINE_BYTES: Final = 4096
SETUP_SECONDS: Final = 3 * forward.CONNECT_TIMEOUT_SECONDS

_Stream = trio.abc.HalfCloseableStream
_BROKEN: Final = (trio.BrokenResourceError, trio.ClosedResourceError)


class GuestPorts:
    def __init__(
        self, own: Node, topology: NetworkTopology, hypervisor: Hypervisor, peers: Peers
    ) -> None:
        self._own = own
        self._topology = topology
        self._hypervisor = hypervisor
        self._peers = peers

    async def serve(self) -> None:
        """Relay other nodes' connections into the networks whose gateway this node is."""
        self._peers.serve_streams(SERVICE, self._relay)
        try:
            await trio.sleep_forever()
        finally:
            self._peers.stop_serving_streams(SERVICE)

    async def connect(self, vm: Vm, guest: Guest, port: int) -> _Stream:
        """Connect to *port* of a running local VM by the first NIC that works. Raises VmError."""
        if guest.user_netdev is not None:
            return await guest.connect_port(port)
        nics = (await self._hypervisor.hardware(vm)).nics
        private = [nic for nic in nics if nic.kind == "private"]
        is_free = self._topology.may_reach_hosts(vm.name) or any(
            nic.kind == "bridge" for nic in nics
        )
        if is_free and not any(nic.network for nic in nics):
            return await guest.connect_port(port)
        failure: NovaCronError | None = None
        for nic in private:
            try:
                return await self._connect_via_gateway(vm, nic, port)
            except NovaCronError as exc:
                failure = failure or exc
        # From here, a private address would lead to some other machine of the hosts' network.
        hidden = {address for nic in private for address in _addresses_of(nic)}
        known = [*(one for nic in nics for one in _addresses_of(nic)), *guest.addresses]
        direct = [one for one in dict.fromkeys(known) if one not in hidden]
        if direct and len(private) < len(nics):
            if allowed := direct if is_free else await self._within_lans(vm, nics, direct):
                return await forward.open_port(guest, port, allowed, None)
            failure = failure or ProjectRuleError(
                f"cannot connect to port {port} of {vm.name}",
                why=f"in project {project_of(vm.name)} a node connects only to a guest's own address in its lan's subnet, and the guest has none",
                remedy="connect to the guest directly, or have an administrator create the lan with --subnet",
            )
        raise failure or VmUnresponsiveError(
            f"cannot connect to port {port} of {vm.name}",
            why="the VM has no static address, and its guest agent has not reported one",
            remedy="wait until the guest has booted, or install qemu-guest-agent in it",
        )

    async def _within_lans(self, vm: Vm, nics: Sequence[Nic], addresses: list[str]) -> list[str]:
        """Return the *addresses* that can be the guest's. It may name any, and the node is trusted."""
        taken = {address for address, _ in await trio.to_thread.run_sync(host_addresses)}
        topology = self._topology
        others = [
            one for node in topology.nodes.values() for one in (node.address, *node.other_addresses)
        ]
        others += [
            one for nic in topology.nics.values() if nic.vm_id != vm.id for one in nic.addresses
        ]
        others += [
            one
            for network in topology.networks.values()
            for one in (*network.gateways, *network.outside_addresses)
        ]
        taken.update(ip_address(one) for one in others if one)
        lans = (topology.networks.get(nic.network or "") for nic in nics if nic.kind == "lan")
        subnets = [
            ip_network(one) for lan in lans if lan and lan.kind == "lan" for one in lan.subnets
        ]

        def is_own(text: str) -> bool:
            with contextlib.suppress(ValueError):  # An imported NIC may have any text.
                address = ip_address(text.partition("%")[0])
                return address not in taken and any(address in one for one in subnets)
            return False

        return [*filter(is_own, addresses)]

    async def _connect_via_gateway(self, vm: Vm, nic: Nic, port: int) -> _Stream:
        gateway = self._topology.gateways.get(nic.network or "")
        what = f"cannot connect to port {port} of {vm.name}"
        remedy = f"see `novacron network show {nic.network}`"
        if gateway is None:
            raise VmUnavailableError(what, why=f"{nic.network} has no gateway", remedy=remedy)
        if gateway.node == self._own.id:
            return await self._dial(nic.mac, port)
        stream = None
        try:
            with trio.fail_after(SETUP_SECONDS):
                stream = await self._peers.open_stream(gateway.node, SERVICE, WINDOW_BYTES)
                await _send_line(stream, {"mac": nic.mac, "port": port})
                response = await _receive_line(stream)
            if "error" in response:
                await stream.aclose()
        except BaseException as exc:
            if stream is not None:
                await trio.aclose_forcefully(stream)
            if isinstance(exc, (NovaCronError, ValueError, trio.TooSlowError, *_BROKEN)):
                why = f"its gateway {gateway.node_name} does not respond: {exc}".removesuffix(": ")
                raise VmUnresponsiveError(what, why=why, remedy=remedy) from exc
            raise
        unwrap_response(response, gateway.node_name)
        return stream

    async def _dial(self, mac: str, port: int) -> trio.SocketStream:
        """Connect to a reserved address of the NIC *mac*; a caller cannot name any other."""
        nic = self._topology.nics.get(mac)
        network = self._topology.networks.get(nic.network or "") if nic else None
        if nic is None or network is None or network.kind != "private":
            raise VmUnresponsiveError(
                f"cannot connect to the NIC {mac}",
                why=f"the gateway {self._own.name} knows of no private address for it",
                remedy="retry in a moment",
            )
        for address in nic.addresses:
            for router in (one for one in network.gateways if (":" in one) == (":" in address)):
                with (
                    trio.move_on_after(forward.CONNECT_TIMEOUT_SECONDS),
                    contextlib.suppress(OSError),
                ):
                    return await _connect_from(router, address, port)
        raise VmUnresponsiveError(
            f"cannot connect to port {port} of {nic.vm_name}",
            why="the guest is still booting, or nothing listens on that port",
            remedy=f"check the console: novacron vm console {nic.vm_name}",
        )

    async def _relay(self, stream: _Stream) -> None:
        async with contextlib.AsyncExitStack() as stack:
            guests: list[trio.SocketStream] = []

            async def dial(caller: str, request: JsonObject) -> JsonObject:
                mac, port = request.get("mac"), request.get("port")
                if not (isinstance(mac, str) and isinstance(port, int) and 0 < port < 65536):
                    raise VmInvalidError(
                        "invalid request for a guest's port",
                        remedy="run the same release on both nodes",
                    )
                guests.append(await stack.enter_async_context(await self._dial(mac, port)))
                return {}

            with contextlib.suppress(ValueError, trio.TooSlowError, *_BROKEN):
                with trio.fail_after(SETUP_SECONDS):
                    outcome = await call_handler(dial, "", await _receive_line(stream))
                    await _send_line(stream, outcome)
                for guest in guests:
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(_copy, stream, guest, nursery.cancel_scope)
                        nursery.start_soon(_copy, guest, stream, nursery.cancel_scope)


def _addresses_of(nic: Nic) -> list[str]:
    return [address for address in (nic.ipv4, nic.ipv6) if address]


async def _connect_from(router: str, address: str, port: int) -> trio.SocketStream:
    # The bind fails unless the gateway is active, when the default route would take the connection.
    stream = await trio.open_tcp_stream(address, port, local_address=router)
    # A guest that loses power closes nothing.
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
        stream.setsockopt(socket.IPPROTO_TCP, option, forward.KEEPALIVE_SECONDS)
    return stream


async def _copy(source: _Stream, target: _Stream, both_directions: trio.CancelScope) -> None:
    try:
        async for data in source:
            await target.send_all(data)
        await target.send_eof()
    except (NovaCronError, *_BROKEN):
        both_directions.cancel()


async def _send_line(stream: _Stream, content: JsonObject) -> None:
    await stream.send_all(json.dumps(content).encode() + b"\n")


async def _receive_line(stream: _Stream) -> JsonObject:
    """Read a JSON object, byte by byte to leave what follows. Raises ValueError."""
    line = bytearray()
    while not line.endswith(b"\n"):
        byte = await stream.receive_some(1)
        if not byte or len(line) >= MAX_LINE_BYTES:
            raise ValueError("the stream ended early")
        line += byte
    content = json.loads(line)
    if not isinstance(content, dict):
        raise ValueError("the message is invalid")
    return content
