"""Chooses the node and the pool that hold a new copy."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Final

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.sites.copies.capacity import NOTHING, Amount, left_by
from novacron.orchestration.sites.copies.messages import ROOM, Offer, PoolRoom, Room
from novacron.orchestration.sites.copies.records import Copy
from novacron.orchestration.sites.copies.rules import grant_hint, granted_pools
from novacron.parsing.project_names import project_of
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.pools import Pools

QUERY_SECONDS: Final = 15.0


class RoomSurvey:
    def __init__(self, pools: Pools, context: NodeContext) -> None:
        self._pools, self._own, self._peers = pools, context.own, context.peers
        ROOM.serve(context.peers, lambda node, request: self.own_room())

    async def own_room(self) -> Room:
        found = []
        for pool in self._pools.all():
            if not pool.capabilities.qcow2_files:
                found.append(PoolRoom(name=pool.name, holds_copies=False))
            elif not self._pools.absence_error([pool.name]):
                with contextlib.suppress(NovaCronError):
                    free = (await self._pools.space(pool)).free_bytes
                    found.append(
                        PoolRoom(
                            name=pool.name, holds_copies=True, shared=pool.shared, free_bytes=free
                        )
                    )
        return Room(pools=tuple(found))

    async def query(self) -> dict[Node, Room]:
        """Return the usable pools of each node that responds; an earlier release does not."""
        rooms = {self._own: await self.own_room()}
        connected = self._peers.round_trips()
        nodes = {node.id: node for node in self._peers.all_nodes() if node.id in connected}
        found, _ = await ROOM.call_each(self._peers, nodes, Empty(), timeout_seconds=QUERY_SECONDS)
        return rooms | {nodes[id]: room for id, room in found.items()}


def usable_places(
    pairing: Pairing, rooms: Mapping[Node, Room], existing: Sequence[Copy]
) -> list[tuple[Node, PoolRoom]]:
    """Return where the partner's copies may go, beside its *existing* ones. Raises VmError."""
    granted = granted_pools(pairing.grants)

    def is_usable(node: Node, pool: PoolRoom) -> bool:
        # Copies in one pool share blocks, which only one node may manage.
        holders = {one.holder for one in existing if one.pool == pool.name}
        is_taken = pool.shared and holders and node.id not in holders
        return pool.holds_copies and pool.name in granted and not is_taken

    places = [(node, one) for node, room in rooms.items() for one in room.pools]
    if usable := [place for place in places if is_usable(*place)]:
        return usable
    raise VmUnavailableError(
        "no node of the receiving site can hold a copy",
        why=f"copies are stored in directory pools, and none of the granted pools ({', '.join(granted)}) is an available one",
        remedy=f"check `novacron pool list` there, or {grant_hint(pairing, '--pools POOLS')}",
    )


def choose_place(
    pairing: Pairing,
    offer: Offer,
    rooms: Mapping[Node, Room],
    existing: Sequence[Copy],
    free: Mapping[str, Amount],
) -> tuple[Node, str]:
    """Prefer the mapped pool, then space, then memory to start the VM, then the project's copies.

    *free* is what each node has for more VMs, by its id.
    """
    wanted = offer.policy.pool_map.get(offer.pool, offer.pool)
    related = {(one.holder, one.pool) for one in existing if one.project == project_of(offer.name)}

    left, need = left_by(existing, free), Amount(offer.memory_bytes, offer.cpus)

    def rank(place: tuple[Node, PoolRoom]) -> tuple[int, ...]:
        node, pool = place
        fits = pool.free_bytes >= offer.size_bytes
        spare = left.get(node.id, NOTHING)
        starts = spare.holds(need)
        is_beside = fits and starts and (node.id, pool.name) in related
        memory = 0 if starts else spare.memory_bytes
        takes_vms = node.id in left
        return pool.name == wanted, fits, takes_vms, starts, is_beside, memory, pool.free_bytes

    node, pool = max(usable_places(pairing, rooms, existing), key=rank)
    return node, pool.name
