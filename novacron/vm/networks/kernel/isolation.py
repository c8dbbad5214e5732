"""The rules that separate guest networks from each other, from the nodes and from the outside.

Whatever only a gateway may do depends on a set named ``leased…``, whose elements the kernel removes
when the lease ends. A node without a gateway gets no rule that would turn on connection tracking.
"""

from __future__ import annotations

import functools
import pwd
import re
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import collapse_addresses, ip_network
from typing import Any, Final

from novacron.vm.networks.description import (
    VXLAN_PORT,
    VXLAN_PREFIX,
    WIREGUARD_DEVICE,
    HostDescription,
    bridge_name,
    gateway_mac,
    port_name,
)
from novacron.vm.networks.kernel.checkpoints import checkpoints_text
from novacron.vm.networks.kernel.gateway_plan import DNS_PORT, GatewayPlan
from novacron.vm.networks.kernel.nat import ANY_BRIDGE, IP, TCP_OR_UDP
from novacron.vm.networks.kernel.nftables import chain_text, set_text

ROUTER_LIFETIME_SECONDS: Final = 9000  # the most that a router advertisement may state
QEMU_USER: Final = "novacron-vm"  # on an installed host

# A priority that no unprivileged socket can have. A mark would affect routing, and bypass its cache.
_FROM_BRIDGE: Final = "4e43:1"
_VNI: Final = "@th,96,24"
_LEASE: Final = "flags dynamic,timeout"  # dynamic: the elements outlast a change of the table
# Clouds serve the host's credentials at link-local addresses, and at one that is not.
_LINK_LOCAL: Final = {4: "169.254.0.0/16", 6: "{ fe80::/10, fd00:ec2::254 }"}
_DOCKER_BRIDGE: Final = re.compile(r"docker0|br-[0-9a-f]{12}")


def inet_text(
    description: HostDescription,
    plans: Sequence[GatewayPlan],
    interface_names: Iterable[str],
    transit_rules: Sequence[str],
) -> list[str]:
    """Return the filter of ``inet novacron``; *transit_rules* judge what involves no guest."""
    bridges = [f'"{bridge_name(network.id)}"' for network in description.networks]
    gateways = [f'"{plan.bridge}" . {gateway_mac(plan.network.id)}' for plan in plans]
    parts = [
        set_text("leased", f"type ifname; {_LEASE}"),
        set_text("leased_addresses", f"type ipv6_addr; {_LEASE}"),
        set_text("same_bridge", "type ifname . ifname", (f"{b} . {b}" for b in bridges)),
        set_text("gateways", "type ifname . ether_addr", gateways),
    ]
    # With br_netfilter, bridged frames pass these hooks. Tracked, they would count as invalid on a
    # VM's new node, and leave entries without NAT on a node that becomes the gateway.
    not_routed = "iifname . ether daddr != @gateways " if plans else ""
    untracked = f"iifname {ANY_BRIDGE} {not_routed}notrack"
    arriving, local, forwarded = [], [], ["iifname . oifname @same_bridge accept"]
    if plans:
        parts += [*_gateway_sets(description, plans), *_gateway_chains(plans, interface_names)]
        parts += checkpoints_text(description.checkpoints)
        arriving.append(f"iifname {ANY_BRIDGE} goto guest_to_host")
        local.append("ip6 saddr @outside6 ip6 saddr != @leased_addresses drop")
        if (uid := _uid(QEMU_USER)) is not None:
            # QEMU would connect a guest on its user network from the address that passes firewalls.
            local.append(f"oifname {ANY_BRIDGE} meta skuid {uid} ct status & dnat == 0 drop")
        forwarded += [
            f"iifname {ANY_BRIDGE} goto from_guest",
            f"oifname {ANY_BRIDGE} goto to_guest",
        ]
        for version, ip in IP.items():
            arriving += [
                f"{ip} daddr @outside{version} goto to_outside_address",
                f'{ip} daddr @routers{version} iifname != "lo" drop',
            ]
            # Without the gateway's address, the default route would take these.
            forwarded.append(f"ct status snat,dnat {ip} daddr @subnets{version} drop")
    else:
        arriving.append(f"iifname {ANY_BRIDGE} drop")
        forwarded += [f"iifname {ANY_BRIDGE} drop", f"oifname {ANY_BRIDGE} drop"]
    tunnels_in, tunnels_out = _tunnel_rules(description)
    return [
        *parts,
        _hook("prerouting", [untracked], priority=-300),
        _hook("input", [*arriving, *tunnels_in]),
        _hook("forward", [*forwarded, *transit_rules]),
        _hook("output", [*tunnels_out, *local]),
    ]


def arp_text(plans: Sequence[GatewayPlan]) -> list[str]:
    """Return the ARP filter: Linux would answer for any of its addresses on any interface."""
    routers = [(p.bridge, r.ip) for p in plans for r in p.network.routers if r.version == 4]
    outside = [address for plan in plans for address in plan.outside if address.version == 4]
    requests = [
        "iifname . arp daddr ip @bridge_routers accept",
        f"iifname {ANY_BRIDGE} drop",
        "arp daddr ip @routers drop",
    ]
    return [
        set_text("leased_addresses", f"type ipv4_addr; {_LEASE}"),
        set_text("bridge_routers", "type ifname . ipv4_addr", (f'"{b}" . {a}' for b, a in routers)),
        set_text("routers", "type ipv4_addr", (str(address) for _, address in routers)),
        set_text("outside", "type ipv4_addr", map(str, outside)),
        _hook("input", requests),
        _hook("output", ["arp saddr ip @outside arp saddr ip != @leased_addresses drop"]),
    ]


def bridge_text(description: HostDescription) -> list[str]:
    """Return the rules for frames on the guest bridges."""
    macs = [gateway_mac(network.id) for network in description.private_networks()]
    private = {network.id for network in description.private_networks()}
    secondary = [p.mac for p in description.ports if p.network in private and not p.default_route]
    leaving = [
        f'oifname "{VXLAN_PREFIX}*" meta priority set {_FROM_BRIDGE} accept',
    ]
    if secondary:
        # All guests get the same advertisement. For a NIC that must not provide the default route,
        # the router lifetime moves to the field of the reachable time, which keeps the checksum.
        leaving.append(
            "icmpv6 type nd-router-advert oifname @no_default_route ether saddr @gateways "
            f"@th,48,48 {ROUTER_LIFETIME_SECONDS << 32} @th,48,48 set {ROUTER_LIFETIME_SECONDS}"
        )
    return [
        set_text("leased", f"type ether_addr; {_LEASE}"),
        set_text("gateways", "type ether_addr", macs),
        set_text("no_default_route", "type ifname", (f'"{port_name(m)}"' for m in secondary)),
        _hook("output", ["ether saddr @gateways ether saddr != @leased drop"]),
        _hook("postrouting", leaving),
    ]


@functools.cache
def _uid(user: str) -> int | None:
    try:
        return pwd.getpwnam(user).pw_uid
    except KeyError:
        return None


def _hook(name: str, rules: Iterable[str], priority: int = -10) -> str:
    return chain_text(name, [f"type filter hook {name} priority {priority}", *rules])


def _tunnel_rules(description: HostDescription) -> tuple[list[str], list[str]]:
    """Return the rules for arriving and for leaving VXLAN packets of these networks."""

    def matching(*encrypted: bool) -> str:
        networks = description.private_networks()
        listed = ", ".join(str(n.id) for n in networks if n.encrypted in encrypted)
        return listed and f"udp dport {VXLAN_PORT} {_VNI} {{ {listed} }}"

    arriving, leaving = [], []
    if encrypted := matching(True):
        arriving.append(f'{encrypted} iifname != "{WIREGUARD_DEVICE}" drop')
    # Each rule that a tunnel's packets pass costs throughput, so they leave at the first short one.
    if plain := matching(False):
        for version, ip in IP.items():
            peers = [str(p.address) for p in description.peers if p.address.version == version]
            if peers:
                arriving.append(f"{ip} saddr {{ {', '.join(peers)} }} accept")
        arriving.append(f"{plain} drop")
    if every := matching(False, True):
        # Any process, and any guest on QEMU's user network, sends with the address that peers trust.
        leaving += [f"meta priority {_FROM_BRIDGE} meta priority set none accept", f"{every} drop"]
    return arriving, leaving


def _gateway_sets(description: HostDescription, plans: Sequence[GatewayPlan]) -> Iterator[str]:
    yield set_text("with_nat", "type ifname", (f'"{p.bridge}"' for p in plans if p.gateway.nat))
    for version in IP:
        address = f"ipv{version}_addr"
        routers = [(p.bridge, r) for p in plans for r in p.network.routers if r.version == version]
        subnets: list[Any] = [
            ip_network(router.network)
            for network in description.private_networks()
            for router in network.routers
            if router.version == version
        ]
        nodes, published = set(), set()
        for peer in description.peers:
            addresses = {a for a in (peer.address, *peer.other_addresses) if a.version == version}
            nodes |= addresses
            published |= {
                f"{address} . {listener.protocol} . {listener.port}"
                for listener in peer.published
                for address in addresses
                if listener.listen == address
                or (listener.listen.is_unspecified and listener.listen.version == version)
            }
        outside = [a for plan in plans for a in plan.outside if a.version == version]
        for name, declaration, elements in (
            ("routers", address, [str(router.ip) for _, router in routers]),
            ("bridge_routers", f"ifname . {address}", [f'"{b}" . {r.ip}' for b, r in routers]),
            ("subnets", f"{address}; flags interval", map(str, collapse_addresses(subnets))),
            ("outside", address, map(str, outside)),
            ("nodes", address, map(str, nodes)),
            ("published_by_nodes", f"{address} . inet_proto . inet_service", published),
        ):
            yield set_text(f"{name}{version}", f"type {declaration}", sorted(elements))


def _gateway_chains(plans: Sequence[GatewayPlan], interface_names: Iterable[str]) -> Iterator[str]:
    pings = ("icmp type echo-request", "icmpv6 type echo-request")
    discovery = "icmpv6 type { nd-router-solicit, nd-neighbor-solicit, nd-neighbor-advert } accept"
    replies = "ct direction reply accept"
    to_host = [
        "iifname != @leased drop",
        replies,
        discovery,
        "ip daddr 255.255.255.255 udp dport 67 accept",
        "iifname . ip daddr @bridge_routers4 udp dport 67 accept",
        "ip6 daddr ff02::1:2 udp dport 547 accept",
        "ip6 daddr fe80::1 icmpv6 type echo-request accept",
    ]
    for (version, ip), ping in zip(IP.items(), pings, strict=True):
        to_router = f"iifname . {ip} daddr @bridge_routers{version}"
        to_host += [
            f"{to_router} {ping} accept",
            f"{to_router} {TCP_OR_UDP} th dport {DNS_PORT} accept",
        ]
    yield chain_text("guest_to_host", [*to_host, "drop"])
    # Dropped, not reset: the segment may belong to a connection that this gateway does not know yet.
    answered = [f"{ping} accept" for ping in pings]
    yield chain_text("to_outside_address", [discovery, *answered, "drop"])

    clamp = "tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu"
    to_guest = ["oifname != @leased drop", clamp, replies, "ct status dnat accept", "drop"]
    yield chain_text("to_guest", to_guest)

    barred = [WIREGUARD_DEVICE, *filter(_DOCKER_BRIDGE.fullmatch, interface_names)]
    from_guest = [
        "iifname != @leased drop",
        "ct state invalid,untracked drop",  # NAT would skip them
        f"oifname {ANY_BRIDGE} iifname != @with_nat ct direction original drop",
        f"oifname {ANY_BRIDGE} goto to_guest",
        *(f"{ip} daddr @subnets{version} drop" for version, ip in IP.items()),
        clamp,
        replies,
        "iifname != @with_nat drop",
        "ct status dnat drop",  # a port of this host that others translate, as for a container
        "oifname { " + ", ".join(f'"{name}"' for name in barred) + " } drop",
    ]
    for version, ip in IP.items():
        from_guest += [
            f"{ip} daddr {_LINK_LOCAL[version]} drop",
            f"{ip} daddr @nodes{version} {TCP_OR_UDP} "
            f"{ip} daddr . meta l4proto . th dport @published_by_nodes{version} goto own_source",
            f"{ip} daddr @nodes{version} drop",
        ]
    yield chain_text("from_guest", [*from_guest, "goto own_source"])
    sources = [
        f'iifname "{plan.bridge}" {IP[router.version]} saddr {router.network} accept'
        for plan in plans
        for router in plan.network.routers
    ]
    yield chain_text("own_source", [*sources, "drop"])
