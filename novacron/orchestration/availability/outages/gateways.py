"""Hands over the gateways of a host that has lost its tunnels, but renews their lease all the same."""

from __future__ import annotations

import logging
from collections.abc import Collection

import trio

from novacron.orchestration.availability.outages.core import Outage
from novacron.orchestration.networks.handover import GatewayHandover

log = logging.getLogger("novacron.failover")


async def hand_over_gateways(
    handover: GatewayHandover, tunnels: Outage | None, nodes: Collection[str]
) -> None:
    """Give each gateway to one of *nodes* that has shown its tunnels to work, if it is time."""
    now = trio.current_time()
    if tunnels is None or not (tunnels.has_lasted and tunnels.is_only_here(now)):
        return
    unproven = [node for node in nodes if not tunnels.works_on(node, now)]
    for network in await handover.own_networks():
        if successor := (await handover.evacuate(network, None, unproven))["node"]:
            text = "handed the gateway of network %s to %s, because this host has lost its tunnels"
            log.warning(text, network.name, successor)
