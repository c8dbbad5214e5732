"""Finds the programs, on every host of the cluster, from which a gateway would take a port."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Collection, Iterable
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.networks.ledger import WILDCARDS
from novacron.orchestration.networks.local_nics import LocalNics
from novacron.orchestration.networks.topology import NetworkTopology

HostPort = tuple[str, int]
"""The protocol and the number."""

TIMEOUT_SECONDS: Final = 5.0
_LISTENING_STATE: Final = {"tcp": "0A", "udp": "07"}


class _Ports(PeerMessage):
    ports: tuple[HostPort, ...]


LISTENERS: Final = PeerCall("network.listeners", _Ports, _Ports)


class Listeners:
    """A node that is away, or of an earlier release, is left out; it reports conflicts later."""

    def __init__(self, own: Node, peers: Peers, nics: LocalNics) -> None:
        self._nics = nics
        self._own = own
        self._peers = peers
        LISTENERS.serve(peers, self._examine_host)

    async def nodes_using(self, ports: Collection[HostPort]) -> dict[HostPort, list[str]]:
        """Return the names of the nodes whose hosts serve each of *ports*, if any does."""
        found: dict[HostPort, list[str]] = {}

        async def ask(node: Node) -> None:
            for port in await self.used_on(node, ports):
                found[port] = sorted([*found.get(port, ()), node.name])

        connected = self._peers.round_trips()
        async with trio.open_nursery() as nursery:
            for node in (self._own, *(n for n in self._peers.all_nodes() if n.id in connected)):
                nursery.start_soon(ask, node)
        return found

    async def used_on(self, node: Node, ports: Collection[HostPort]) -> tuple[HostPort, ...]:
        """Return those of *ports* that the host of *node* serves."""
        request = _Ports(ports=tuple(ports))
        if not ports:
            return ()
        if node == self._own:
            return (await self._examine_host(node.id, request)).ports
        with contextlib.suppress(NovaCronError):
            used = await LISTENERS.call(
                self._peers, node.id, request, timeout_seconds=TIMEOUT_SECONDS
            )
            return tuple(port for port in used.ports if port in ports)
        return ()

    async def _examine_host(self, caller: str, request: _Ports) -> _Ports:
        return _Ports(ports=tuple(await ports_of_others(request.ports, self._nics)))


def published_everywhere(network: str, topology: NetworkTopology) -> dict[HostPort, str]:
    """Return the ports that a gateway takes on all addresses of its host, with their VMs' names."""
    return {
        (port.protocol, port.host_port): nic.vm_name
        for nic in topology.nics.values()
        if nic.network == network
        for port in nic.publish
        if port.host_address in WILDCARDS
    }


async def ports_of_others(ports: Iterable[HostPort], nics: LocalNics) -> list[HostPort]:
    """Return those of *ports* that this host serves, unless by the QEMU of the publishing VM."""
    used = await trio.to_thread.run_sync(ports_in_use, ports)
    return sorted({*used} - await nics.moved_ports()) if used else []


def ports_in_use(ports: Iterable[HostPort]) -> list[HostPort]:
    """Return those of *ports* that this host serves to others. Blocks."""
    wanted = set(ports)
    return sorted(wanted & _served_ports()) if wanted else []


def _served_ports() -> set[HostPort]:
    # A trial bind would need privileges.
    found = set()
    for table in ("tcp", "tcp6", "udp", "udp6"):
        with contextlib.suppress(FileNotFoundError):  # a kernel without IPv6
            for line in Path("/proc/thread-self/net", table).read_text().splitlines()[1:]:
                _, local, _, state, *_ = line.split()
                if state != _LISTENING_STATE[table[:3]]:
                    continue
                digits, _, number = local.partition(":")
                words = (int(digits[at : at + 8], 16) for at in range(0, len(digits), 8))
                address = ip_address(b"".join(word.to_bytes(4, sys.byteorder) for word in words))
                # Java binds 127.0.0.1 as ::ffff:127.0.0.1.
                if not (getattr(address, "ipv4_mapped", None) or address).is_loopback:
                    found.add((table[:3], int(number, 16)))
    return found
