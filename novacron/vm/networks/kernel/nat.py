"""The address translation of the active gateways, as part of the table ``inet novacron``."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from novacron.vm.networks.description import BRIDGE_PREFIX, AddressInSubnet
from novacron.vm.networks.kernel.gateway_plan import DNS_PORT, GatewayPlan
from novacron.vm.networks.kernel.nftables import chain_text, set_text

IP: Final = {4: "ip", 6: "ip6"}
"""The keyword of nftables for each IP version."""
ANY_BRIDGE: Final = f'"{BRIDGE_PREFIX}*"'
TCP_OR_UDP: Final = "meta l4proto { tcp, udp }"
_NEVER_PUBLISHED: Final = {4: "127.0.0.0/8", 6: "{ ::1, fe80::/10 }"}


def translation_text(plans: Sequence[GatewayPlan], br_netfilter: Collection[int]) -> list[str]:
    """Return the maps and chains; *br_netfilter* has the IP versions for which it is on."""
    if not plans:
        return []
    routers = [(plan, router) for plan in plans for router in plan.network.routers]
    arriving = [
        f"{IP[router.version]} daddr {router.ip} {TCP_OR_UDP} th dport 53 "
        f"dnat {IP[router.version]} to {_endpoint(router, DNS_PORT)}"
        for _, router in routers
    ]
    arriving.append("fib daddr type local goto published")
    leaving = [rule for plan, router in routers for rule in _source_rules(plan, router)]
    return [
        *_published_ports(plans),
        chain_text("dnat_arriving", ["type nat hook prerouting priority -101", *arriving]),
        chain_text("dnat_local", ["type nat hook output priority -101", *arriving]),
        chain_text("snat_leaving", ["type nat hook postrouting priority 99", *leaving]),
        *_routed_hairpin([(p, r) for p, r in routers if p.forwards and r.version in br_netfilter]),
    ]


def _endpoint(router: AddressInSubnet, port: int) -> str:
    return f"{router.ip}:{port}" if router.version == 4 else f"[{router.ip}]:{port}"


def _published_ports(plans: Sequence[GatewayPlan]) -> Iterator[str]:
    rules = []
    for version, ip in IP.items():
        exact: dict[str, str] = {}
        anywhere: dict[str, str] = {}
        for plan in plans:
            outside = plan.outside_address(version)
            # A port on a named address wins over the same port on every address.
            for forward in sorted(plan.forwards, key=lambda f: f.listen.is_unspecified):
                if forward.target.version != version:
                    continue
                port = f"{forward.protocol} . {forward.port}"
                target = f"{forward.target} . {forward.target_port}"
                if not forward.listen.is_unspecified:
                    exact.setdefault(f"{forward.listen} . {port}", target)
                    continue
                anywhere.setdefault(port, target)
                if outside is not None:
                    exact.setdefault(f"{outside} . {port}", target)
        value = f"inet_proto . inet_service : ipv{version}_addr . inet_service"
        for name, declaration, targets in (
            (f"published{version}", f"type ipv{version}_addr . {value}", exact),
            (f"published_anywhere{version}", f"type {value}", anywhere),
        ):
            yield set_text(name, declaration, (f"{k} : {v}" for k, v in targets.items()), "map")
        rules += [
            f"{TCP_OR_UDP} dnat {ip} to {ip} daddr . meta l4proto . th dport map @published{version}",
            f"{ip} daddr != {_NEVER_PUBLISHED[version]} {ip} daddr != @outside{version} "
            f"{ip} daddr != @routers{version} {TCP_OR_UDP} "
            f"dnat {ip} to meta l4proto . th dport map @published_anywhere{version}",
        ]
    yield chain_text("published", rules)


def _source_rules(plan: GatewayPlan, router: AddressInSubnet) -> Iterator[str]:
    ip, outside = IP[router.version], plan.outside_address(router.version)
    # A published port shows the client's address, unless the reply would then bypass the gateway.
    inbound = f'oifname "{plan.bridge}" ct status dnat'
    yield f"{inbound} iifname {ANY_BRIDGE} {ip} daddr {router.network} snat {ip} to {router.ip}"
    hosts = [host for host in plan.gateway.hosts if not host.default_route]
    if routed_elsewhere := [str(a) for h in hosts for a in h.addresses if a in router.network]:
        yield f"{inbound} {ip} daddr {{ {', '.join(routed_elsewhere)} }} snat {ip} to {router.ip}"
    if not plan.gateway.nat:
        return
    outbound = f'iifname "{plan.bridge}" oifname != {ANY_BRIDGE} {ip} saddr {router.network}'
    if outside is None:
        yield f"{outbound} masquerade"
        return
    # After a crash, the guest may speak first in a connection to a published port. From any port
    # but the published one, its segment would draw a reset from the client.
    published: dict[str, set[int]] = {}
    for forward in plan.forwards:
        on_outside = forward.listen.is_unspecified or forward.listen == outside
        if forward.protocol == "tcp" and forward.target in router.network and on_outside:
            target = f"{forward.target} . {forward.target_port}"
            published.setdefault(target, set()).add(forward.port)
    resumed = f"{outbound} tcp flags & (syn | ack) == ack"
    key = f"{ip} saddr . tcp sport"
    if ambiguous := [target for target, ports in published.items() if len(ports) > 1]:
        yield f"{resumed} {key} {{ {', '.join(ambiguous)} }} drop"
    if published:
        ports = ", ".join(f"{target} : {outside} . {min(p)}" for target, p in published.items())
        yield f"{resumed} snat {ip} to {key} map {{ {ports} }}"
    yield f"{outbound} snat {ip} to {outside}"


def _routed_hairpin(routers: Sequence[tuple[GatewayPlan, AddressInSubnet]]) -> Iterator[str]:
    """Keep br_netfilter from bridging a guest's packets to a published port of its own network.

    It translates them while they are still in the bridge and, if the new destination is on that
    bridge, forwards them there, which fails if they must leave by the port at which they came in:
    all remote guests share one. So the new address is hidden until the bridge has passed them up.
    """
    if not routers:
        return
    translated = f"ct status dnat {TCP_OR_UDP} ct direction"
    hiding = ["type filter hook prerouting priority -90"]
    for plan, router in routers:
        ip = IP[router.version]
        hiding += [
            f'iifname "{plan.bridge}" {ip} daddr {router.network} {translated} {direction} '
            f"{ip} daddr set ct {direction} {ip} daddr"
            for direction in ("original", "reply")
        ]
        yield chain_text(
            f"hairpin{router.version}_{plan.network.id}",
            [
                f'type filter hook ingress device "{plan.bridge}" priority 0',
                f"{translated} original {ip} daddr set ct reply {ip} saddr",
                f"{translated} reply {ip} daddr set ct original {ip} saddr",
            ],
        )
    yield chain_text("hairpin", hiding)
