"""Parses the addresses of guests, and finds free ones in a subnet. Pure."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from novacron.orchestration.networks.guest_network import GuestNetwork
from novacron.vm.errors import VmInvalidError
from novacron.vm.networks.trunks import Trunk, format_trunk, ids_of, parse_trunk, ranges_of, without
from novacron.vm.spec import Nic, StaticAddressing

IpAddress = IPv4Address | IPv6Address
IpSubnet = IPv4Network | IPv6Network

_GATEWAY_MAC_PREFIX: Final = "02:4e:43:"


def parse_address(text: str, what: str) -> IpAddress:
    """Parse an IP address. Raises VmInvalidError with the summary *what*."""
    plain = text.strip().removeprefix("[").removesuffix("]")
    if "/" in plain or "%" in plain:
        raise VmInvalidError(
            what,
            why=f"{plain} is not a plain IP address",
            remedy=f"omit the prefix length or scope: {re.split('[/%]', plain)[0]}",
        )
    try:
        return ip_address(plain)
    except ValueError:
        raise VmInvalidError(
            what,
            why=f"{text!r} is not an IP address",
            remedy="write it like 10.20.0.5 or fd00:20::5",
        ) from None


def parse_one_per_version(texts: Iterable[str], what: str) -> list[IpAddress]:
    """Parse at most one address of each IP version, and return IPv4 first."""
    found = sorted((parse_address(text, what) for text in texts), key=lambda one: one.version)
    if len({one.version for one in found}) < len(found):
        raise VmInvalidError(
            what,
            why=f"{' and '.join(map(str, found))} are of the same IP version",
            remedy="give at most one IPv4 and one IPv6 address",
        )
    return found


def parse_mac(text: str, what: str) -> str:
    """Return a guest's MAC address in lower case with colons. Raises VmInvalidError."""
    digits = re.sub(r"[:.-]", "", text.strip().lower())
    if not re.fullmatch(r"[0-9a-f]{12}", digits):
        why = f"{text!r} is not a MAC address"
    elif int(digits[:2], 16) & 1 or not int(digits, 16):
        why = f"{text} is not a unicast MAC address"
    elif (mac := bytes.fromhex(digits).hex(":")).startswith((_GATEWAY_MAC_PREFIX, "fe:")):
        why = f"MAC addresses like {mac} are reserved for gateways and the hosts' taps"
    else:
        return mac
    raise VmInvalidError(what, why=why, remedy="use one like 52:54:00:12:34:56, or omit it")


def addresses_of(nic: Nic) -> tuple[str, ...]:
    return tuple(filter(None, (nic.ipv4, nic.ipv6)))


def subnet_of(network: GuestNetwork, version: int) -> IpSubnet | None:
    return next((one for one in map(ip_network, network.subnets) if one.version == version), None)


def why_not_a_host(address: IpAddress, subnet: IpSubnet) -> str:
    """Return why no machine in *subnet* can have *address*, or an empty string."""
    if address not in subnet:
        return f"{address} is outside the subnet {subnet}"
    if address == subnet.network_address:
        return f"{address} is the network address of {subnet}"
    if address.version == 4 and address == subnet.broadcast_address:
        return f"{address} is the broadcast address of {subnet}"
    return ""


def why_unusable(address: IpAddress, network: GuestNetwork) -> str:
    """Return why no guest in *network* can have *address*, or an empty string."""
    subnet = subnet_of(network, address.version)
    if subnet is None:
        return f"network {network.name} has no IPv{address.version} subnet"
    if str(address) in network.gateways:
        return f"{address} is the gateway of network {network.name}"
    return why_not_a_host(address, subnet)


def why_misfit(nic: Nic, network: GuestNetwork) -> str:
    """Return why *nic* cannot be in *network*, as when it came from another of the same name."""
    if nic.kind != network.kind:
        return f"network {network.name} is now a {network.kind} network"
    reasons = (why_unusable(ip_address(one), network) for one in addresses_of(nic))
    return next(filter(None, reasons), "")


def blocked_vlans(trunk: Trunk, network: GuestNetwork) -> Trunk:
    """Return the VLANs of *trunk* that *network* does not allow."""
    return trunk and without(trunk, parse_trunk(network.trunk or ""))


def allowed_vlans(trunk: Trunk, network: GuestNetwork) -> Trunk:
    return without(trunk, blocked_vlans(trunk, network))


def check_untagged_lan(network: GuestNetwork, what: str) -> None:
    if network.kind != "lan" or network.vlan is not None:
        found = f"VLAN {network.vlan}" if network.vlan else "a private network"
        raise VmInvalidError(
            what,
            why=f"a trunk needs a lan without a VLAN of its own, but {network.name} is {found}",
            remedy=f"create one: novacron network create NAME --bridge {network.bridge or 'BRIDGE'} --trunk VLANS",
        )


def check_trunk(nic: Nic, network: GuestNetwork, what: str, had: Trunk = ()) -> None:
    """Raise VmInvalidError if *nic* is a trunk, but cannot be one in *network*.

    It may keep the VLANs that it *had*: its port blocks those that are no longer allowed.
    """
    if not nic.trunk:
        return
    check_untagged_lan(network, what)
    if blocked := blocked_vlans(without(nic.trunk, had), network):
        wider = format_trunk(ranges_of(ids_of(blocked + parse_trunk(network.trunk or ""))))
        raise VmInvalidError(
            what,
            why=f"network {network.name} does not allow VLAN {format_trunk(blocked)} in trunks; it allows {network.trunk or 'none'}",
            remedy=f"ask an admin to run `novacron network edit {network.name} --trunk {wider}`",
        )
    if nic.anti_spoofing:
        raise VmInvalidError(
            what,
            why="a trunk cannot have anti-spoofing, because its addresses in the VLANs are unknown",
            remedy="use --no-anti-spoofing with a trunk, or --trunk none",
        )


def first_free(subnet: IpSubnet, start: int, is_taken: Callable[[str], bool]) -> str | None:
    """Return the first free host address from the offset *start*, wrapping around."""
    ipv4 = subnet.version == 4
    base, hosts = int(subnet.network_address), subnet.num_addresses - (2 if ipv4 else 1)
    for step in range(hosts):
        number = base + 1 + (start + step) % hosts
        # Five times as fast as ipaddress, which counts in a nearly full /16.
        text = socket.inet_ntoa(number.to_bytes(4)) if ipv4 else str(IPv6Address(number))
        if not is_taken(text):
            return text
    return None


def static_addressing(
    nic: Nic, network: GuestNetwork, *, default_route: bool
) -> StaticAddressing | None:
    """Return what cloud-init configures on a NIC in a lan; None leaves it to DHCP."""
    subnets = {
        one: subnet
        for one in addresses_of(nic)
        if (subnet := subnet_of(network, ip_address(one).version))
    }
    if network.kind != "lan" or not subnets:
        return None
    routers = [
        one for one in network.gateways if any(ip_address(one) in net for net in subnets.values())
    ]
    return StaticAddressing(
        addresses=tuple(f"{one}/{subnet.prefixlen}" for one, subnet in subnets.items()),
        gateways=tuple(routers) if default_route else (),
        dns=network.dns,
    )
