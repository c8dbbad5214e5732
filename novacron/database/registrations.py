"""The table of running nodes and their addresses. A restore is refused while any is listed."""

from __future__ import annotations

import json
from collections.abc import Mapping

from novacron.database.store import Store
from novacron.pacing import clock
from novacron.units import NodeId


async def register_node(
    store: Store, node_id: NodeId, boot_id: str, addresses: Mapping[str, str], *, started: float
) -> None:
    """Register a node's current boot as running, replacing any earlier registration."""
    await store.execute(
        "INSERT INTO node_registration (node_id, boot_id, addresses, started, stopped)"
        " VALUES (:node_id, :boot_id, :addresses, :started, NULL)"
        " ON CONFLICT (node_id) DO UPDATE SET boot_id = excluded.boot_id,"
        " addresses = excluded.addresses, started = excluded.started, stopped = NULL",
        {
            "node_id": node_id,
            "boot_id": boot_id,
            "addresses": json.dumps(dict(addresses), sort_keys=True),
            "started": started,
        },
    )


async def deregister_node(store: Store, node_id: NodeId, boot_id: str) -> bool:
    """Mark one boot of a node as stopped (idempotent); return whether a row changed."""
    changed = await store.execute(
        "UPDATE node_registration SET stopped = :stopped"
        " WHERE node_id = :node_id AND boot_id = :boot_id AND stopped IS NULL",
        {"node_id": node_id, "boot_id": boot_id, "stopped": clock.wall()},
    )
    return changed > 0
