"""Lets a gateway answer each guest for all of that guest's networks, with its project's VMs only.

dnsmasq gives every client the same answers. So the guests that share a project and the same further
networks get a DNS server of their own, a *view*, to which their queries are redirected by source
address.
"""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from novacron.parsing.project_names import full_name, project_of, short_name
from novacron.record import Record
from novacron.vm.networks.description import Address, Gateway, Zone
from novacron.vm.networks.kernel.gateway_plan import DNS_PORT, GatewayPlan
from novacron.vm.networks.kernel.nat import IP
from novacron.vm.networks.kernel.nftables import chain_text

MAX_VIEWS: Final = 128
"""Per gateway, since each is a process. The guests of further ones get their project's names in the
network itself, and those of further projects no names of VMs."""
FIRST_VIEW_PORT: Final = 10400


class View(Record):
    port: int
    clients: tuple[Address, ...]
    zones: tuple[Zone, ...]
    """The other networks whose names it has."""
    project: str | None
    """The project whose VMs it knows, if any."""


def main_view(plan: GatewayPlan) -> View:
    """Return the view of all clients that have no other.

    Any guest can reach it, as from a link-local address. So in a network that several projects
    share, it knows no VM.
    """
    projects = _projects_of(plan.gateway) or {project_of(plan.network.name)}
    return View(DNS_PORT, (), (), min(projects) if len(projects) == 1 else None)


def _projects_of(gateway: Gateway) -> set[str]:
    return {project_of(host.name) for host in gateway.hosts}


def plan_views(gateway: Gateway) -> tuple[View, ...]:
    zones = {zone.network: zone for zone in gateway.other_zones}
    keys = [
        (tuple(sorted(zones.keys() & host.other_networks)), project_of(host.name))
        for host in gateway.hosts
    ]
    wanted = {(names, project) for names, project in keys if names}
    if len(projects := _projects_of(gateway)) > 1:
        # These sort first, so that no project can use up the views of the others.
        wanted |= {((), project) for project in projects}
    chosen = set(sorted(wanted)[:MAX_VIEWS])
    clients: dict[tuple[tuple[str, ...], str], list[Address]] = defaultdict(list)
    for host, (names, project) in zip(gateway.hosts, keys, strict=True):
        key = (names if (names, project) in chosen else (), project)
        if key in chosen:
            clients[key] += host.addresses
    views: dict[int, View] = {}
    for names, project in sorted(clients):
        # From the names, so that a view rarely changes its port when others come and go.
        slot = zlib.crc32(full_name(project, " ".join(map(short_name, names))).encode()) % MAX_VIEWS
        while slot in views:
            slot = (slot + 1) % MAX_VIEWS
        served = tuple(zones[name] for name in names)
        views[slot] = View(FIRST_VIEW_PORT + slot, tuple(clients[names, project]), served, project)
    return tuple(views.values())


def redirection_text(plans: Sequence[GatewayPlan]) -> list[str]:
    """Return the chains of ``inet novacron`` that hand each client's queries to its view.

    The port changes after all filters, and back before them. So the host's firewall and connection
    tracking see only the usual DNS port, and no guest can address a view directly.
    """
    queries, replies = [], []
    for plan in plans:
        ports = {client: view.port for view in plan_views(plan.gateway) for client in view.clients}
        for router in plan.network.routers:
            ip = IP[router.version]
            clients = [client for client in ports if client.version == router.version]
            by_client = ", ".join(f"{client} : {ports[client]}" for client in clients)
            pairs = ", ".join(f"{client} . {ports[client]}" for client in clients)
            for protocol in ("udp", "tcp") if clients else ():
                queries.append(
                    f"{ip} daddr {router.ip} {protocol} dport {DNS_PORT} "
                    f"{protocol} dport set {ip} saddr map {{ {by_client} }}"
                )
                replies.append(
                    f"{ip} saddr {router.ip} {ip} daddr . {protocol} sport {{ {pairs} }} "
                    f"{protocol} sport set {DNS_PORT}"
                )
    if not queries:
        return []
    return [
        chain_text("dns_queries", ["type filter hook input priority 1000", *queries]),
        chain_text("dns_replies", ["type filter hook output priority -450", *replies]),
    ]
