"""What a described gateway can serve on this host."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv6Interface
from typing import Final

from novacron.vm.errors import VmError, VmInvalidError
from novacron.vm.networks.description import (
    VXLAN_PORT,
    WIREGUARD_PORT,
    Address,
    AddressInSubnet,
    Forward,
    Gateway,
    PrivateNetwork,
    bridge_name,
)
from novacron.vm.networks.kernel.host_interfaces import Interface, read_sysctl

LINK_LOCAL: Final = IPv6Interface("fe80::1/64")
"""The guests' IPv6 default router, on whichever node it is."""
DNS_PORT: Final = 10053
"""Port 53 is redirected here, because a DNS server of the host may hold it on every address."""


@dataclass(frozen=True)
class GatewayPlan:
    network: PrivateNetwork
    gateway: Gateway
    outside: Mapping[Address, Interface]
    """The usable outside addresses, and the interface for each."""
    forwards: tuple[Forward, ...]
    """The usable published ports."""
    problem: VmError | None
    """Why IPv6, an outside address or a published port is left out."""

    @property
    def bridge(self) -> str:
        return bridge_name(self.network.id)

    @property
    def bridge_addresses(self) -> list[AddressInSubnet]:
        routers = self.network.routers
        return [*routers, *(LINK_LOCAL for router in routers if router.version == 6)]

    def outside_address(self, version: int) -> Address | None:
        return next((address for address in self.outside if address.version == version), None)


def plan_gateway(
    network: PrivateNetwork,
    gateway: Gateway,
    interfaces: Sequence[Interface],
    taken: Collection[Address],
) -> GatewayPlan:
    """Place the outside addresses, none of which may be *taken*, and check the published ports."""
    problems: list[VmError] = []
    outside = {}
    routers = tuple(router for router in network.routers if router.version == 4)
    if routers != network.routers and not read_sysctl(f"ipv6/conf/{bridge_name(network.id)}/mtu"):
        network = network.model_copy(update={"routers": routers})
        problems.append(
            VmInvalidError(
                f"the gateway of network {network.name} serves only IPv4",
                why="this host's kernel has no IPv6, or the network's MTU is below 1280",
                remedy="boot without ipv6.disable=1, or raise the MTU",
            )
        )
    for address in gateway.outside_addresses:
        interface = _interface_for(address, interfaces)
        if interface is not None and address not in taken:
            outside[address] = interface
            continue
        problems.append(
            VmInvalidError(
                f"network {network.name} cannot use the outside address {address}",
                why="a node or another network has that address"
                if address in taken
                else "no interface of this host is in a subnet that contains it",
                remedy="choose a free address in a subnet to which every node is connected",
            )
        )
    forwards = []
    for forward in gateway.forwards:
        if why := _forward_obstacle(forward, network):
            what = f"network {network.name} cannot publish {forward.protocol} port {forward.port}"
            problems.append(VmInvalidError(what, why=why, remedy="change the VM's published ports"))
        else:
            forwards.append(forward)
    return GatewayPlan(network, gateway, outside, tuple(forwards), next(iter(problems), None))


def _interface_for(address: Address, interfaces: Sequence[Interface]) -> Interface | None:
    """Return the Ethernet interface with the smallest subnet in which *address* is a host."""
    matches = [
        (own.network.prefixlen, interface)
        for interface in interfaces
        if interface.mac and not interface.is_guest_bridge
        for own in interface.addresses
        if own.network.num_addresses > 1 and address in own.network and not own.is_link_local
    ]
    return max(matches, key=lambda match: match[0])[1] if matches else None


def _forward_obstacle(forward: Forward, network: PrivateNetwork) -> str:
    if not any(forward.target in r.network and forward.target != r.ip for r in network.routers):
        return f"{forward.target} is not a guest's address in that network"
    if forward.listen.version != forward.target.version:
        return f"{forward.listen} and {forward.target} are of different IP versions"
    if forward.listen.is_loopback:
        return f"{forward.listen} is a loopback address"
    if forward.protocol == "udp" and forward.port in (VXLAN_PORT, WIREGUARD_PORT):
        return "the tunnels between nodes use that port"
    return ""
