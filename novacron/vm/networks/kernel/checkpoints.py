"""The VMs' firewalls on a gateway, as a part of the table ``inet novacron``.

A VM's own port cannot tell who is behind the gateway's address or behind NAT, and never sees the MAC
address of a routed client. So a gateway judges new connections while they still have their source.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from novacron.vm.networks.description import Checkpoint
from novacron.vm.networks.kernel.firewall import rules_text
from novacron.vm.networks.kernel.nat import ANY_BRIDGE, IP, TCP_OR_UDP
from novacron.vm.networks.kernel.nftables import chain_text, set_text

_HOOK: Final = [
    "type filter hook forward priority -5",  # after the isolation of the networks
    "tcp flags & (syn | ack) != syn accept",
    "ct state untracked,related accept",  # bridged frames, and ICMP errors
    "ct direction reply accept",
    f"iifname {ANY_BRIDGE} goto checkpoint",
    f"oifname {ANY_BRIDGE} goto checkpoint",
]


def checkpoints_text(checkpoints: Iterable[Checkpoint]) -> Iterator[str]:
    """Yield the chains and maps, or nothing if there is no checkpoint."""
    chains: dict[tuple[str, ...], str] = {}
    verdicts: dict[str, dict[str, str]] = {
        f"checked_{kind}{version}": {} for kind in ("ports", "hosts") for version in IP
    }
    for one in checkpoints:
        rules = rules_text(one.rules, "in", one.policy, allow="accept")
        chain = chains.setdefault(rules, f"checkpoint_{len(chains)}")
        kind, port = ("ports", " . {} . {}".format(*one.port)) if one.port else ("hosts", "")
        for address in one.addresses:
            verdicts[f"checked_{kind}{address.version}"][f"{address}{port}"] = chain
    if not chains:
        return
    yield set_text("icmp_protocols", "type inet_proto", ("icmp", "ipv6-icmp"))
    yield set_text("port_protocols", "type inet_proto", ("tcp", "udp"))
    yield from (chain_text(name, rules) for rules, name in chains.items())
    lookups = []
    for version, ip in IP.items():
        for name, key, lookup in (
            (
                f"checked_ports{version}",
                f"ipv{version}_addr . inet_proto . inet_service",
                f"{TCP_OR_UDP} {ip} daddr . meta l4proto . th dport",
            ),
            (f"checked_hosts{version}", f"ipv{version}_addr", f"{ip} daddr"),
        ):
            elements = (f"{target} : jump {chain}" for target, chain in verdicts[name].items())
            yield set_text(name, f"type {key} : verdict", elements, kind="map")
            lookups.append(f"{lookup} vmap @{name}")
    yield chain_text("checkpoint", lookups)
    yield chain_text("checkpoints", _HOOK)
