"""Response records of guest network and firewall operations."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.response import Response, Timestamp
from novacron.api.operations.responses.vms import PublishedPortView


class NetworkNic(Response):
    """A VM's NIC on a guest network."""

    vm: str = Field(description="Name of the NIC's VM.")
    mac: str
    addresses: list[str] = Field(description="The IP addresses that are reserved for the NIC.")
    publish: list[PublishedPortView] = Field(description="Ports that the gateway forwards to it.")
    blocked_vlans: str | None = Field(
        None, description="The VLANs that its trunk lists, but that the network does not allow."
    )


class NetworkNode(Response):
    """Whether a node has a guest network."""

    name: str
    ready: bool = Field(description="Whether the node can run VMs on the network.")
    why: str = Field(
        description="Why the node lacks the network or fails as its gateway, or what on its host "
        "is in the network's way; otherwise empty."
    )


class GuestNetwork(Response):
    """A network that VMs on all nodes share."""

    name: str
    id: int = Field(description="Names the network's interfaces; a private network's VXLAN id.")
    kind: Literal["lan", "private"] = Field(
        description="lan: an existing bridge of the hosts. private: an overlay with DHCP and DNS."
    )
    created_at: Timestamp
    bridge: str | None = Field(description="The hosts' bridge; null for a private network.")
    vlan: int | None = Field(description="VLAN id of a lan; null if untagged.")
    subnets: list[str] = Field(description="At most one subnet per IP version, IPv4 first.")
    gateways: list[str] = Field(description="The router's address in each subnet.")
    dns: list[str] = Field(
        description="DNS servers. Empty on a private network: the gateway host's."
    )
    domain: str | None = Field(description="DNS domain of a private network's VM names.")
    mtu: int
    nat: bool = Field(description="Whether a private network's guests reach the outside.")
    outside_addresses: list[str] = Field(description="Addresses that follow the gateway.")
    encrypted: bool = Field(description="Whether WireGuard encrypts the traffic between nodes.")
    encryption_why: str = Field(description="Why that traffic is not encrypted; otherwise empty.")
    default: bool = Field(description="Whether VMs that are created without a network join it.")
    gateway_node: str | None = Field(
        description="Name of the node that is a private network's gateway; null if there is none."
    )
    nic_count: int
    nics: list[NetworkNic] = Field(description="The NICs on the network; empty in lists.")
    nodes: list[NetworkNode]
    managed_by: str | None = Field(None, description="The name of the apply file that created it.")
    trunk: str | None = Field(
        None, description="The VLANs that the trunks of a lan's NICs may use; null if none."
    )


class NetworkList(Response):
    """The guest networks of the cluster."""

    networks: list[GuestNetwork]


class DeletedNetwork(Response):
    """The result of deleting a guest network."""

    name: str


class FirewallRuleView(Response):
    """A firewall rule."""

    number: int = Field(description="The rule's position, counted from 1.")
    action: Literal["allow", "deny"]
    direction: Literal["in", "out"] = Field(description="To the VM, or from it.")
    traffic: str = Field(description="tcp:PORT, udp:FIRST-LAST, tcp, udp, icmp or any.")
    peer: str | None = Field(
        description="A VM's name, network:NAME, an address or a subnet; null for any peer."
    )


class EffectiveFirewallRule(Response):
    """A rule as it is enforced. A rule of the user's may need several, which share its number."""

    number: int | None = Field(description="The number that removes it; null if nothing does.")
    origin: Literal["anti-spoofing", "implied", "rule", "published"]
    action: Literal["allow", "deny"]
    direction: Literal["in", "out", "both"] = Field(description="To the VM, from it, or both.")
    traffic: str = Field(
        description="As in a rule, or a name such as dhcp, which `reason` explains."
    )
    peer: str | None = Field(description="As in a rule, or gateway; null for any peer.")
    addresses: list[str] = Field(
        description="The IP addresses, subnets and MAC addresses by which the peer is recognised."
    )
    nics: list[str] = Field(
        description="The NICs to which it applies, by network or MAC address; empty for all."
    )
    reason: str = Field(description="What it is for, or empty.")


class VmFirewall(Response):
    """The filter on a VM's NICs in guest networks. The first matching rule decides."""

    vm: str = Field(description="The VM's name.")
    inbound: Literal["allow", "deny"] = Field(description="Policy for connections to the VM.")
    outbound: Literal["allow", "deny"] = Field(description="Policy for connections from the VM.")
    rules: list[FirewallRuleView] = Field(description="The rules that the user has set.")
    unfiltered: list[str] = Field(
        [], description="The VM's NICs that the firewall does not filter: `user`, or a bridge."
    )
    effective: list[EffectiveFirewallRule] = Field(
        [],
        description="Every rule that is enforced before the policies, in the order in which they decide.",
    )
    notes: list[str] = Field(
        [], description="What else limits the VM's traffic, and where the rules fall short."
    )
