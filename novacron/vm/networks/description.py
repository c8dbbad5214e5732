"""What a host's guest networks should look like: all that the network service accepts from a node.

The service is privileged and does not trust the node. Every field is a number, an address or a name
of a fixed alphabet, so none can carry rule text, and the service derives all interface names itself.
"""

from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
from typing import Annotated, Final, Literal, TypeVar

from pydantic import AfterValidator, BaseModel, ConfigDict, Field

from novacron.parsing.project_names import short_name

PORT_PREFIX: Final = "ncp"
BRIDGE_PREFIX: Final = "ncb"
VXLAN_PREFIX: Final = "ncx"
VLAN_PREFIX: Final = "ncv"
WIREGUARD_DEVICE: Final = "ncwg"
VXLAN_PORT: Final = 4789
WIREGUARD_PORT: Final = 51830
DNS_SUFFIX: Final = "internal"
"""A guest is NAME.NETWORK.internal; ICANN reserves the suffix for private use."""
MAX_DEFAULT_QUEUES: Final = 8  # of a new NIC; earlier releases take no more

_T = TypeVar("_T")


def _without_scope(value: _T) -> _T:
    """Reject an IPv6 scope such as ``%eth0``, in which Python accepts any text."""
    if "%" in str(value):
        raise ValueError("an address cannot have a scope")
    return value


Address = Annotated[IPv4Address | IPv6Address, AfterValidator(_without_scope)]
Subnet = Annotated[IPv4Network | IPv6Network, AfterValidator(_without_scope)]
AddressInSubnet = Annotated[IPv4Interface | IPv6Interface, AfterValidator(_without_scope)]
Mac = Annotated[str, Field(pattern=r"^([0-9a-f]{2}:){5}[0-9a-f]{2}$")]
HostName = Annotated[str, Field(pattern=r"^([a-z0-9-]{1,32}_)?[A-Za-z0-9][A-Za-z0-9.-]{0,62}$")]
"""The full name of a VM or a network."""
InterfaceName = Annotated[str, Field(pattern=r"^[A-Za-z0-9_][A-Za-z0-9_.-]{0,14}$")]
NetworkId = Annotated[int, Field(ge=1, lt=2**24)]
"""Unique in the cluster; also a private network's VXLAN network identifier."""
PortNumber = Annotated[int, Field(ge=1, le=65535)]
VlanId = Annotated[int, Field(ge=1, le=4094)]
Policy = Literal["allow", "deny"]


class Strict(BaseModel):
    """Rejects unknown fields: a service that ignored a filter would falsely report success."""

    model_config = ConfigDict(extra="forbid", frozen=True, defer_build=True)


class Listener(Strict):
    """Where another node's gateway accepts connections to a published port."""

    protocol: Literal["tcp", "udp"]
    listen: Address
    """0.0.0.0 or :: means every address of that node."""
    port: PortNumber


class Peer(Strict):
    """Another node, as the far end of the tunnels."""

    address: Address
    wireguard_key: Annotated[str, Field(pattern=r"^[A-Za-z0-9+/]{43}=$")] | None = None
    other_addresses: tuple[Address, ...] = ()
    """The node's further addresses, which guests may not reach; never an outside address."""
    published: tuple[Listener, ...] = ()
    """The only ports of the node that guests may reach."""


class Lan(Strict):
    """An existing bridge of the host, or one of its VLANs."""

    kind: Literal["lan"] = "lan"
    id: NetworkId
    name: HostName
    bridge: InterfaceName
    vlan: VlanId | None = None


class Host(Strict):
    """A NIC anywhere in a private network, to which the gateway serves DHCP and DNS."""

    name: HostName
    mac: Mac
    addresses: tuple[Address, ...]
    default_route: bool = True
    """False if an earlier NIC of the VM provides the default route."""
    other_networks: tuple[HostName, ...] = ()
    """The VM's other private networks, whose names it may resolve here too."""


class Zone(Strict):
    """The names of another private network."""

    network: HostName
    hosts: tuple[Host, ...]


class Forward(Strict):
    """A published port."""

    protocol: Literal["tcp", "udp"]
    listen: Address
    """0.0.0.0 or :: means every address of the gateway's host, and the outside address."""
    port: PortNumber
    target: Address
    target_port: PortNumber


class Gateway(Strict):
    """What the gateway of a private network serves. It works only while its lease is renewed."""

    nat: bool = True
    outside_addresses: tuple[Address, ...] = ()
    dns: tuple[Address, ...] = ()
    """Upstream servers; empty for the host's."""
    hosts: tuple[Host, ...] = ()
    forwards: tuple[Forward, ...] = ()
    other_zones: tuple[Zone, ...] = ()
    """Those of the hosts' other networks."""


class PrivateNetwork(Strict):
    """A bridge of NovaCron's own, joined to its counterparts on all peers by VXLAN."""

    kind: Literal["private"] = "private"
    id: NetworkId
    name: HostName
    mtu: Annotated[int, Field(ge=576, le=65000)]
    encrypted: bool
    routers: tuple[AddressInSubnet, ...]
    """The gateway's address in each subnet, at most one per IP version."""
    gateway: Gateway | None = None
    """Set only on the node that is the gateway."""


class Rule(Strict):
    """A firewall rule whose peer is resolved to addresses."""

    action: Policy
    direction: Literal["in", "out"]
    protocol: Literal["tcp", "udp", "icmp", "any"]
    ports: tuple[PortNumber, PortNumber] | None = None
    peers: tuple[Subnet, ...] | None = None
    """None matches any peer, and an empty tuple none but those below."""
    macs: tuple[Mac, ...] = ()
    """NICs that match whichever IP address they use."""
    link_local_macs: tuple[Mac, ...] = ()
    """NICs that match at their IPv6 link-local addresses."""


class Checkpoint(Strict):
    """Inbound rules that a gateway applies to the connections that it forwards to a VM."""

    addresses: tuple[Address, ...]
    port: tuple[Literal["tcp", "udp"], PortNumber] | None = None
    """None for all traffic to these addresses."""
    rules: tuple[Rule, ...] = ()
    policy: Policy = "allow"


class Port(Strict):
    """The host's end of a NIC. Its filter is in place whether or not its tap exists."""

    network: NetworkId
    mac: Mac
    addresses: tuple[Address, ...] = ()
    """Reserved addresses. On a lan, an IP version without one is left to the LAN's DHCP server."""
    default_route: bool = True
    """False if an earlier NIC of the VM provides the default route."""
    anti_spoofing: bool = True
    limit_bits_per_second: Annotated[int, Field(ge=0, lt=2**53)] = 0
    trunk: tuple[tuple[VlanId, VlanId], ...] = ()
    """The ranges of VLANs whose tagged frames pass, on a lan that is no VLAN itself."""
    inbound: Policy = "allow"
    outbound: Policy = "allow"
    rules: tuple[Rule, ...] = ()


class HostDescription(Strict):
    """All guest networks of one host. The service removes what it made and is no longer listed."""

    address: Address | None = None
    """This node's end of the tunnels; None while it has no peer."""
    peers: tuple[Peer, ...] = ()
    networks: tuple[Annotated[Lan | PrivateNetwork, Field(discriminator="kind")], ...] = ()
    ports: tuple[Port, ...] = ()
    checkpoints: tuple[Checkpoint, ...] = ()

    def private_networks(self) -> list[PrivateNetwork]:
        return [network for network in self.networks if isinstance(network, PrivateNetwork)]


def domain_of(network: str) -> str:
    """Return the DNS domain of a private network. Guests know nothing of projects."""
    return f"{short_name(network)}.{DNS_SUFFIX}".lower()


def port_name(mac: str) -> str:
    """Return the name of the tap of the NIC with *mac*."""
    return PORT_PREFIX + mac.replace(":", "").lower()


def bridge_name(network: int) -> str:
    """Return the name of NovaCron's own bridge for the network with id *network*."""
    return f"{BRIDGE_PREFIX}{network}"


def vxlan_name(network: int) -> str:
    return f"{VXLAN_PREFIX}{network}"


def gateway_mac(network: int) -> str:
    """Return the gateway's MAC address, the same on every node so that ARP entries stay valid."""
    return "02:4e:43:" + network.to_bytes(3).hex(":")


def overlay_mtu(underlay_mtu: int, *, ipv6_underlay: bool, encrypted: bool) -> int:
    """Return the largest MTU that a private network can have between nodes."""
    outer_header = 40 if ipv6_underlay else 20
    vxlan = 8 + 8 + 14  # UDP, VXLAN and the guest's Ethernet header
    wireguard = 8 + 32 + 40  # UDP, WireGuard and the IPv6 header inside the tunnel
    return underlay_mtu - outer_header - vxlan - (wireguard if encrypted else 0)
