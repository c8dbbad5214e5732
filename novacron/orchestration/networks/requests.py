"""Request models for guest networks, NICs and firewalls."""

from typing import Annotated, Literal

from pydantic import Field

from novacron.orchestration.frame.requests import (
    FullName,
    ManagedBy,
    NewNic,
    OfVm,
    Request,
    TrunkText,
)

Address = Annotated[str, Field(max_length=64)]
Policy = Literal["allow", "deny"]
_INTERFACE_PATTERN = r"^[A-Za-z0-9_.-]{1,15}$"


class OfNetwork(Request):
    network: FullName = Field(description="The network's name.")


class CreateNetwork(Request):
    """A lan if `bridge` is given, otherwise a private network."""

    name: FullName = Field(description="The network's name: letters, digits and -.")
    bridge: str | None = Field(
        None, pattern=_INTERFACE_PATTERN, description="The hosts' existing bridge, for a lan."
    )
    vlan: int | None = Field(None, ge=1, le=4094, description="VLAN id of a lan. Null: untagged.")
    subnets: tuple[Address, ...] = Field(
        (), max_length=2, description="An IPv4 subnet, an IPv6 subnet or both, in CIDR notation."
    )
    gateways: tuple[Address, ...] = Field(
        (),
        max_length=2,
        description="The router's address in each subnet. A private network uses the first address by default.",
    )
    dns: tuple[Address, ...] = Field(
        (),
        max_length=4,
        description="DNS servers: for a lan's static addresses, or for a private network's resolver to forward to. Empty: the gateway host's.",
    )
    mtu: int | None = Field(
        None, ge=576, le=65000, description="MTU. Null: the largest that all nodes can carry."
    )
    nat: bool = Field(True, description="Let a private network's guests reach the outside.")
    outside_addresses: tuple[Address, ...] = Field(
        (),
        max_length=2,
        description="Free addresses on the hosts' LAN, one per IP version, that follow the gateway and carry NAT and published ports.",
    )
    encryption: Literal["auto", "on", "off"] = Field(
        "auto", description="Use WireGuard between nodes. auto: if all nodes have it."
    )
    default: bool = Field(False, description="Attach VMs that are created without a network.")
    managed_by: ManagedBy = None
    trunk: TrunkText = Field(
        "",
        description="For a lan without `vlan`: the VLANs that its NICs' trunks may use, such as 10,20-29, or all.",
    )


class PlanNetwork(CreateNetwork):
    """A network to check, with its name in the path."""


class EditNetwork(OfNetwork):
    """The network settings to change; null leaves a setting unchanged."""

    dns: tuple[Address, ...] | None = Field(
        None, max_length=4, description="DNS servers; replaces the list."
    )
    nat: bool | None = Field(None, description="Let a private network's guests reach the outside.")
    outside_addresses: tuple[Address, ...] | None = Field(
        None, max_length=2, description="Addresses that follow the gateway; replaces the list."
    )
    default: bool | None = Field(None, description="Attach VMs that are created without a network.")
    gateway_node: str | None = Field(
        None, min_length=1, max_length=255, description="Hand the gateway over to this node."
    )
    trunk: TrunkText | None = Field(
        None,
        description="The VLANs that trunks may use; or all, or none. Replaces the list, and blocks a removed VLAN at once.",
    )


class AddNic(NewNic, OfVm):
    """Add a NIC to a running or stopped VM."""

    managed_by: ManagedBy = None


class OfNic(OfVm):
    nic: str = Field(
        min_length=1,
        max_length=96,
        description="The NIC's MAC address, its network's name, or its own name such as net0.",
    )


class EditNic(OfNic):
    """The NIC settings to change, with immediate effect; null leaves a setting unchanged."""

    ips: tuple[Address, ...] | None = Field(
        None,
        max_length=2,
        description="For a stopped VM: new addresses. A private network keeps that of an omitted IP version.",
    )
    mac: str | None = Field(None, max_length=32, description="For a stopped VM: a new MAC address.")
    anti_spoofing: bool | None = Field(
        None, description="Drop frames from other MAC and IP addresses."
    )
    limit_bits_per_second: int | None = Field(
        None, ge=0, lt=2**53, description="Rate limit in each direction; 0: no limit."
    )
    trunk: TrunkText | None = Field(
        None, description="The VLANs whose tagged frames pass, such as 10,20-29; or all, or none."
    )


class NewFirewallRule(Request):
    """A firewall rule."""

    action: Policy = Field("allow", description="What happens to matching traffic.")
    direction: Literal["in", "out"] = Field("in", description="To the VM, or from it.")
    traffic: str = Field(
        min_length=1,
        max_length=64,
        description="tcp:PORT, udp:FIRST-LAST, tcp, udp, icmp or any.",
    )
    peer: str | None = Field(
        None,
        min_length=1,
        max_length=255,
        description="A VM's name, network:NAME, an address or a subnet. Null: any peer. Names are in the VM's project.",
    )


class AddFirewallRule(NewFirewallRule, OfVm):
    """Append a rule. A direction's first rule, if it allows, makes deny that direction's policy."""

    position: int | None = Field(
        None, ge=1, le=1000, description="The number that the rule gets. Null: last."
    )


class RemoveFirewallRule(OfVm):
    rule: int = Field(
        ge=1,
        le=2000,
        description="The rule's number, counted from 1. The rules of published ports follow the others.",
    )


class OfFirewallRule(OfVm):
    rule_id: str = Field(min_length=1, max_length=64, description="The rule's id.")


class EditFirewall(OfVm):
    """Set what happens to traffic that no rule matches; null leaves a policy unchanged."""

    inbound: Policy | None = Field(None, description="Policy for connections to the VM.")
    outbound: Policy | None = Field(None, description="Policy for connections from the VM.")
    reset: bool = Field(False, description="First remove all rules and allow everything.")
    rules: tuple[NewFirewallRule, ...] | None = Field(
        None, max_length=1000, description="Replaces all rules at once; implies no policy."
    )
    closed_ports: tuple[Annotated[str, Field(max_length=32)], ...] | None = Field(
        None,
        max_length=1000,
        description="The guest's ports, such as tcp:80, that publishing does not exempt from the inbound policy. Replaces them all.",
    )
