"""Decides which node should be a network's gateway. Only speed and balance depend on it.

That there is never a second gateway rests on the lease: see :mod:`.gateway_lease`.
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from novacron.cluster.fence.core import LEASE_SECONDS, SHUTDOWN_LEASE_SECONDS
from novacron.orchestration.networks.records import GuestNetwork, NodeRecord

UNLIMITED_LEASE_SECONDS: Final = 1e9
RANK_DELAY_SECONDS: Final = 0.4
"""The head start of each better candidate, which may be down without anyone knowing."""
MAX_DELAYED_RANKS: Final = 3
RELUCTANT_DELAY_SECONDS: Final = 1.5
"""The further head start of all willing candidates over the others."""
UNDECIDED_DELAY_SECONDS: Final = 1.5
"""The time for all nodes to set a new network up; else the fastest would get every gateway."""


def lease_seconds(*, can_fail_over: bool, is_stopping: bool) -> float:
    """Return the length of a gateway's lease.

    As with VMs, there is no fail-over in a cluster that cannot lose a node: a lease there would
    only stop the gateways of all nodes whenever the one voter is down.
    """
    if not can_fail_over:
        return UNLIMITED_LEASE_SECONDS
    return SHUTDOWN_LEASE_SECONDS if is_stopping else LEASE_SECONDS


def is_willing(node: NodeRecord, network: GuestNetwork) -> bool:
    """Return whether nothing speaks against *node* as the gateway of *network*."""
    is_unfit = network.name in node.gateway_problems or network.name in node.obstacles
    return not (node.cordoned or node.shuts_down or is_unfit)


def rank_candidates(
    network: GuestNetwork, nodes: Mapping[str, NodeRecord], owners: Iterable[str]
) -> list[str]:
    """Return the ids of the *nodes* that have *network*, the best gateway first.

    *owners* has a node's id once for each of its gateways.
    """
    load = Counter(owners)
    return sorted(
        (id for id, node in nodes.items() if network.id in node.ready and not node.shuts_down),
        key=lambda id: (
            network.name in nodes[id].gateway_problems,
            nodes[id].cordoned,
            network.name in nodes[id].obstacles,
            load[id],
            zlib.crc32(f"{network.name} {id}".encode()),
        ),
    )


def claim_delays(
    own_id: str,
    vacant: Iterable[GuestNetwork],
    nodes: Mapping[str, NodeRecord],
    owners: Mapping[str, str],
) -> dict[str, float]:
    """Return the seconds to leave each *vacant* gateway to better nodes, if this one may claim it.

    *owners* are node ids by network name, and include the lost ones.
    """
    delays, planned = {}, list(owners.values())
    for network in sorted(vacant, key=lambda one: one.name):
        ranked = rank_candidates(network, nodes, planned)
        planned += ranked[:1]
        if own_id in ranked:
            delay = RANK_DELAY_SECONDS * min(ranked.index(own_id), MAX_DELAYED_RANKS)
            if is_willing(nodes[ranked[0]], network) and not is_willing(nodes[own_id], network):
                delay += RELUCTANT_DELAY_SECONDS
            if network.name not in owners and not all(
                network.id in node.ready or network.name in node.problems for node in nodes.values()
            ):
                delay += UNDECIDED_DELAY_SECONDS
            delays[network.name] = delay
    return delays
