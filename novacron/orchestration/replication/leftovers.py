"""Removes the replicas that their VM's node does not know of, and so would never remove.

A node has such a replica if its data directory was restored from a backup, or if the VM failed over
while the node was down.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from novacron.orchestration.controller import Controller
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.replication.replica_store import ReplicaStore

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.replication")

POLL_INTERVAL_SECONDS: Final = 10.0


def is_superseded(
    copied_at: float, reports: Sequence[responses.ReplicaView | None], other_nodes: Collection[str]
) -> bool:
    """Return whether each node that has the VM *reports* a newer, working replica elsewhere."""
    return bool(reports) and all(
        one
        and one["node"] in other_nodes
        and not one["why"]
        and (one["copied_at"] or 0) > copied_at
        for one in reports
    )


class LeftoverReplicas:
    def __init__(self, store: ReplicaStore, neighbours: Neighbours) -> None:
        self._store = store
        self._neighbours = neighbours
        self.controller = Controller("remove leftover replicas", self._reconcile)

    async def _reconcile(self, _: str) -> float | None:
        responding = [one for one in self._neighbours.cached() if one.state == "answers"]
        names = {one.node.name for one in responding}
        reports = defaultdict(list)
        for vm in (vm for one in responding for vm in one.vms):
            reports[vm["id"]].append(vm.get("replica"))
        for replica in self._store.unclaimed():
            if is_superseded(replica.round.at if replica.round else 0, reports[replica.id], names):
                await self._store.remove_unclaimed(replica.id)
                name = replica.round.machine.name if replica.round else replica.id
                log.info("removing a replica: another node has a newer one", extra={"vm": name})
        return POLL_INTERVAL_SECONDS if self._store.unclaimed() else None
