"""Responses of guest network and firewall operations."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.fields import ManagedBy, Timestamp
from novacron.responses.plans import Planned
from novacron.responses.vms import PublishedPortView


class NetworkNic(TypedDict):
    """A VM's NIC on a guest network."""

    vm: Annotated[str, "Name of the NIC's VM."]
    mac: str
    addresses: Annotated[list[str], "The IP addresses that are reserved for the NIC."]
    publish: Annotated[list[PublishedPortView], "Ports that the gateway forwards to it."]
    blocked_vlans: NotRequired[str | None]
    """The VLANs that its trunk lists, but that the network does not allow."""


class NetworkNode(TypedDict):
    """Whether a node has a guest network."""

    name: str
    ready: Annotated[bool, "Whether the node can run VMs on the network."]
    why: str
    """Why the node lacks the network or fails as its gateway, or what on its host is in the network's way; otherwise empty."""


class GuestNetwork(Planned):
    """A network that VMs on all nodes share."""

    name: str
    project: NotRequired[
        Annotated[str, "The project, with which the name begins unless it is default."]
    ]
    id: Annotated[int, "Names the network's interfaces; a private network's VXLAN id."]
    kind: Literal["lan", "private"]
    """lan: an existing bridge of the hosts. private: an overlay with DHCP and DNS."""
    created_at: Timestamp
    bridge: Annotated[str | None, "The hosts' bridge; null for a private network."]
    vlan: Annotated[int | None, "VLAN id of a lan; null if untagged."]
    subnets: Annotated[list[str], "At most one subnet per IP version, IPv4 first."]
    gateways: Annotated[list[str], "The router's address in each subnet."]
    dns: Annotated[list[str], "DNS servers. Empty on a private network: the gateway host's."]
    domain: Annotated[str | None, "DNS domain of a private network's VM names."]
    mtu: int
    nat: Annotated[bool, "Whether a private network's guests reach the outside."]
    outside_addresses: Annotated[list[str], "Addresses that follow the gateway."]
    encrypted: Annotated[bool, "Whether WireGuard encrypts the traffic between nodes."]
    encryption_why: Annotated[str, "Why that traffic is not encrypted; otherwise empty."]
    default: Annotated[bool, "Whether VMs that are created without a network join it."]
    gateway_node: str | None
    """Name of the node that is a private network's gateway; null if there is none."""
    nic_count: int
    nics: Annotated[list[NetworkNic], "The NICs on the network; empty in lists."]
    nodes: list[NetworkNode]
    managed_by: NotRequired[ManagedBy]
    trunk: NotRequired[str | None]
    """The VLANs that the trunks of a lan's NICs may use; null if none."""


class NetworkList(TypedDict):
    """The guest networks of the cluster."""

    networks: list[GuestNetwork]


class DeletedNetwork(Planned):
    """The result of deleting a guest network."""

    name: str


class FirewallRuleView(TypedDict):
    """A firewall rule."""

    number: Annotated[int, "The rule's position, counted from 1."]
    id: NotRequired[Annotated[str, "Stays while other rules come and go. Equal rules share it."]]
    action: Literal["allow", "deny"]
    direction: Annotated[Literal["in", "out"], "To the VM, or from it."]
    traffic: Annotated[str, "tcp:PORT, udp:FIRST-LAST, tcp, udp, icmp or any."]
    peer: str | None
    """A VM's name, network:NAME, an address or a subnet; null for any peer."""


class EffectiveFirewallRule(TypedDict):
    """A rule as it is enforced. A rule of the user's may need several, which share its number."""

    number: Annotated[int | None, "The number that removes it; null if nothing does."]
    origin: Literal["anti-spoofing", "implied", "rule", "published"]
    action: Literal["allow", "deny"]
    direction: Annotated[Literal["in", "out", "both"], "To the VM, from it, or both."]
    traffic: Annotated[str, "As in a rule, or a name such as dhcp, which `reason` explains."]
    peer: Annotated[str | None, "As in a rule, or gateway; null for any peer."]
    addresses: list[str]
    """The IP addresses, subnets and MAC addresses by which the peer is recognised."""
    nics: list[str]
    """The NICs to which it applies, by network or MAC address; empty for all."""
    reason: Annotated[str, "What it is for, or empty."]


class VmFirewall(Planned):
    """The filter on a VM's NICs in guest networks. The first matching rule decides."""

    vm: Annotated[str, "The VM's name."]
    inbound: Annotated[Literal["allow", "deny"], "Policy for connections to the VM."]
    outbound: Annotated[Literal["allow", "deny"], "Policy for connections from the VM."]
    rules: Annotated[list[FirewallRuleView], "The rules that the user has set."]
    unfiltered: NotRequired[list[str]]
    """The VM's NICs that the firewall does not filter: `user`, or a bridge."""
    effective: NotRequired[list[EffectiveFirewallRule]]
    """Every rule that is enforced before the policies, in the order in which they decide."""
    notes: NotRequired[list[str]]
    """What else limits the VM's traffic, and where the rules fall short."""
    rule_id: NotRequired[Annotated[str, "Only in the response to adding a rule: its id."]]
    closed_ports: NotRequired[list[str]]
    """The guest's ports, such as tcp:80, that publishing does not exempt from the inbound policy."""
