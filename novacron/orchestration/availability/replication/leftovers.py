"""Removes the replicas that their VM's node does not know of, and so would never remove.

A node has such a replica if its data directory was restored from a backup, or if the VM failed over
while the node was down.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from novacron.errors import NovaCronError
from novacron.orchestration.availability.replication.messages import FIND, FindRequest
from novacron.orchestration.availability.replication.replica_store import ReplicaStore
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.nodes.neighbours import Neighbours

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.replication")

POLL_INTERVAL_SECONDS: Final = 10.0


def newer_holder(copied_at: float, reports: Sequence[responses.ReplicaView | None]) -> str:
    """Return the node with a newer, working replica, if all nodes that have the VM report it."""
    holders = {
        one["node"] if one and not one["why"] and (one["copied_at"] or 0) > copied_at else None
        for one in reports
    }
    return (holders.pop() or "") if len(holders) == 1 else ""


class LeftoverReplicas:
    def __init__(self, store: ReplicaStore, neighbours: Neighbours, peers: Peers) -> None:
        self._store = store
        self._neighbours = neighbours
        self._peers = peers
        self.controller = Controller("remove leftover replicas", self._reconcile)

    async def _reconcile(self, _: str) -> float | None:
        responding = [one for one in self._neighbours.cached() if one.state == "answers"]
        ids = {one.node.name: one.node.id for one in responding}
        reports = defaultdict(list)
        for vm in (vm for one in responding for vm in one.vms):
            reports[vm["id"]].append(vm.get("replica"))
        for replica in self._store.unclaimed():
            copied_at = replica.round.at if replica.round else 0
            holder = newer_holder(copied_at, reports[replica.id])
            # The VM's node learns that its holder has lost a replica only in the next round.
            if holder in ids and await self._copied_at(ids[holder], replica.id) > copied_at:
                await self._store.remove_unclaimed(replica.id)
                name = replica.round.machine.name if replica.round else replica.id
                log.info("removing a replica: %s has a newer one", holder, extra={"vm": name})
        return POLL_INTERVAL_SECONDS if self._store.unclaimed() else None

    async def _copied_at(self, node: str, id: str) -> float:
        """Return the time of the replica whose files *node* has, or 0 if it confirms none."""
        try:
            found = await FIND.call(self._peers, node, FindRequest(id=id, check_files=True))
        except NovaCronError:
            return 0
        return found.copied_at or 0
