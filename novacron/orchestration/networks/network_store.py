"""Changes the set of networks by compare-and-swap, so that rules across networks always hold."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import trio

from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import Delete, Put
from novacron.orchestration.networks.definition import is_default_beside
from novacron.orchestration.networks.ledger import nics_guard
from novacron.orchestration.networks.records import (
    GATEWAYS,
    GUARDS,
    NETWORKS,
    NICS,
    Guard,
    GuestNetwork,
    NicRecord,
)
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.tasks import conditions

DEADLINE_SECONDS: Final = 30.0
_ALL_NETWORKS: Final = "networks"

Change = Callable[[Mapping[str, GuestNetwork], Sequence[NicRecord]], GuestNetwork | None]
"""Returns a network's new record or None, given all networks and its NICs. May raise to refuse."""


async def change_network(
    topology: NetworkTopology, name: str, change: Change, *, with_nics: bool = False
) -> None:
    """Atomically replace or delete one network. A new default displaces that of its project.

    *with_nics*: the decision depends on the network's NICs, so none may be reserved meanwhile.
    """
    collections = await topology.cluster.start()
    deadline = trio.current_time() + DEADLINE_SECONDS
    while trio.current_time() < deadline:
        # Each guard is read before the records that it guards.
        guards = [_ALL_NETWORKS, *([nics_guard(name)] if with_nics else [])]
        expected = [GUARDS.expect(key, (await collections.read(GUARDS, key))[1]) for key in guards]
        networks = await collections.read_all(NETWORKS)
        nics = (await collections.read_all(NICS)).values() if with_nics else ()
        if name in networks:
            conditions.check("network", networks[name])
        new = change(networks, [one for one in nics if one.network == name])
        if new == networks.get(name) and not (new and new.default):
            return
        changes: list[Put | Delete] = [GUARDS.put(_ALL_NETWORKS, Guard())]
        if new is None:
            changes += [NETWORKS.delete(name), GATEWAYS.delete(name)]
            changes.append(GUARDS.delete(nics_guard(name)))
        else:
            changes.append(NETWORKS.put(name, new))
            changes += [
                NETWORKS.put(key, other.model_copy(update={"default": False}))
                for key, other in networks.items()
                if new.default and is_default_beside(name, other) and key != name
            ]
        if await collections.commit(expected, changes):
            return
    raise StateUnavailableError(
        f"cannot change network {name}",
        why="too many concurrent changes from other nodes",
        remedy="try again",
    )
