"""What this host has, or lacks, that collides with a private network's subnets, addresses or ports.

Each is checked on all nodes before it is claimed. Hosts change afterwards, and others join.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_address
from typing import Final

import trio

from novacron.orchestration.networks.host_fit import host_addresses
from novacron.orchestration.networks.listeners import (
    HostPort,
    ports_of_others,
    published_everywhere,
)
from novacron.orchestration.networks.local_nics import LocalNics
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.networks.underlay import find_overlap
from novacron.vm.networks.messages import Obstacle

MAX_NAMED_PORTS: Final = 3


async def find_conflicts(
    network: GuestNetwork, topology: NetworkTopology, nics: LocalNics, *, is_gateway: bool
) -> list[Obstacle]:
    """Raises VmUnavailableError."""
    if network.kind != "private":
        return []
    ports = published_everywhere(network.name, topology)
    used = await ports_of_others(ports, nics)
    of_addresses = await trio.to_thread.run_sync(lambda: [*_of_addresses(network)])
    return [*_of_ports(used, ports, is_gateway), *of_addresses]


def _of_ports(
    used: Sequence[HostPort], ports: Mapping[HostPort, str], is_gateway: bool
) -> Iterator[Obstacle]:
    if used:
        effect = "loses its clients" if is_gateway else "would lose its clients to a gateway here"
        yield Obstacle(
            "network.port_in_use",
            f"a program on the host listens on {_listed(used, ports)}, and {effect}",
            "give the program or the VM another port, or publish on an outside address; "
            "to find the program",
            [f"ss -lnp --{protocol} sport = {port}" for protocol, port in used[:MAX_NAMED_PORTS]],
        )


def _listed(used: Sequence[HostPort], vms: Mapping[HostPort, str]) -> str:
    named = [f"{one[0]} port {one[1]}, which {vms[one]} publishes" for one in used]
    more = f", and {len(used) - MAX_NAMED_PORTS} more" if used[MAX_NAMED_PORTS:] else ""
    return ", ".join(named[:MAX_NAMED_PORTS]) + more


def _of_addresses(network: GuestNetwork) -> Iterator[Obstacle]:
    if overlap := find_overlap(network.subnets):
        yield Obstacle(
            "network.overlap",
            f"the network's subnet overlaps {overlap}",
            "remove that from the host, or replace the network by one with another subnet",
        )
    for address in map(ip_address, network.outside_addresses):
        # A gateway holds its outside address without a subnet.
        lans = {own: subnet for own, subnet in host_addresses() if subnet.num_addresses > 1}
        if address in lans:
            yield Obstacle(
                "network.address_in_use",
                f"the host has the outside address {address} as one of its own",
                "give the host or the network another address",
            )
        elif not any(address in subnet for subnet in lans.values()):
            yield Obstacle(
                "network.outside_unreachable",
                f"the outside address {address} is not on this host's LAN",
                "keep the gateway on other nodes, or connect the host to that LAN",
            )
