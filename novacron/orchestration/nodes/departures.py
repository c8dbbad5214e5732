"""Tracks which hosts shut down, and has all leases extended before that costs the quorum.

docs/internals/shutdown.md explains why this cannot lead to two writers.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Node, UnknownRequestError
from novacron.orchestration.host.context import NodeContext

log = logging.getLogger("novacron.failover")

EXCHANGE_SECONDS: Final = 3.0
EXTEND_SECONDS: Final = 15.0
"""Several elections. With the exchange before it, it stays below the 30 s of ``boot.stop.drain``."""
RETURN_POLL_SECONDS: Final = 5.0


class Departure(PeerMessage):
    """Both the request and the response: each node states whether its own host shuts down."""

    shuts_down: bool = False


class LeaseExtension(PeerMessage):
    extended: bool
    """Whether a quorum has stored the long lease, or the node has no fail-over VM."""


DEPARTURE: Final = PeerCall("host.departure", Departure, Departure)
EXTEND_LEASE: Final = PeerCall("host.extend_lease", Departure, LeaseExtension)


def is_quorum(voters: Collection[str], nodes: Collection[str]) -> bool:
    return 2 * sum(voter in nodes for voter in voters) > len(voters)


class Departures:
    def __init__(self, context: NodeContext) -> None:
        self._own = context.own
        self._peers = context.peers
        self._cluster = context.cluster
        self._leases = context.hooks.leases
        self.shuts_down = False
        """Whether this node's host shuts down."""
        self.departed: set[str] = set()
        """Ids of the nodes whose hosts shut down or are off, until they answer otherwise."""
        self._changed = trio.Event()
        self._has_left = False
        self.controller = Controller(
            "notice hosts that return from a shutdown",
            self._check_return,
            keys=lambda: self.departed,
        )
        DEPARTURE.serve(self._peers, self._serve_departure)
        EXTEND_LEASE.serve(self._peers, self._serve_extension)

    async def announce(self, *, shuts_down: bool = True) -> None:
        """Tell the other nodes whether this host shuts down, and learn the same of them."""
        self.shuts_down = shuts_down
        await self._exchange_with_all()

    async def wait_departed(self, node: str) -> None:
        """Wait until the host of *node* announces its shutdown."""
        while node not in self.departed:
            await self._changed.wait()

    def has_quorum_gone(self) -> bool:
        """Return whether the other hosts' shutdowns leave no quorum, even with this node."""
        voters = self._voters()
        return bool(voters) and not is_quorum(voters, set(voters) - self.departed)

    async def leave(self) -> None:
        """Have every node extend its lease if the shutdown of this host ends the quorum."""
        voters = self._voters()
        if self._has_left or not self.shuts_down or self._own.id not in voters:
            return
        self._has_left = True
        # Each node has set its flag before it asks, so the last of several sees all the others.
        reached = await self._exchange_with_all()
        # In doubt, a node that is slow to answer is about to go, but still votes.
        up = reached | self._peers.round_trips().keys()
        if is_quorum(voters, reached - self.departed) or not is_quorum(voters, {self._own.id, *up}):
            return
        log.info("the quorum ends with this shutdown; asking all nodes to extend their leases")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._extend_own_lease)
            for node in self._peers.all_nodes():
                if node.id in up:
                    nursery.start_soon(self._request_extension, node)

    async def extend_all_leases(self) -> list[str]:
        """Have every node extend its lease; return the names of those that have not confirmed it."""
        missing = []

        async def extend(node: Node) -> None:
            is_own = node.id == self._own.id
            if not await (self._extend_own_lease() if is_own else self._request_extension(node)):
                missing.append(node.name)

        async with trio.open_nursery() as nursery:
            for node in (self._own, *self._peers.all_nodes()):
                nursery.start_soon(extend, node)
        return sorted(missing)

    def _voters(self) -> Sequence[str]:
        service = self._cluster.service
        current = None if service is None or service.external else service.voter_list.current
        return () if current is None else tuple(current.nodes)

    async def _exchange_with_all(self) -> set[str]:
        """Return the ids of the nodes that have answered."""
        reached = set()

        async def exchange(node: Node) -> None:
            if await self._exchange(node.id):
                reached.add(node.id)

        connected = self._peers.round_trips()
        async with trio.open_nursery() as nursery:
            for node in self._peers.all_nodes():
                if node.id in connected or node.id not in self.departed:
                    nursery.start_soon(exchange, node)
        return reached

    async def _exchange(self, node: str) -> bool:
        """Exchange flags with *node*; return whether it has answered."""
        with trio.move_on_after(EXCHANGE_SECONDS):
            try:
                response = await DEPARTURE.call(
                    self._peers, node, Departure(shuts_down=self.shuts_down)
                )
            except UnknownRequestError:
                # An older release never announces a shutdown, but it does vote.
                return True
            except NovaCronError:
                return False
            self._note(node, response)
            return True
        return False

    def _note(self, node: str, departure: Departure) -> None:
        if not departure.shuts_down:
            self.departed.discard(node)
        elif node not in self.departed:
            self.departed.add(node)
            self.controller.enqueue(node)
            self._changed.set()
            self._changed = trio.Event()

    async def _check_return(self, node: str) -> float | None:
        if all(one.id != node for one in self._peers.all_nodes()):
            self.departed.discard(node)
        elif node in self.departed and node in self._peers.round_trips():
            await self._exchange(node)
        return RETURN_POLL_SECONDS if node in self.departed else None

    async def _serve_departure(self, node: str, request: Departure) -> Departure:
        self._note(node, request)
        return Departure(shuts_down=self.shuts_down)

    async def _serve_extension(self, node: str, request: Departure) -> LeaseExtension:
        self._note(node, request)
        return LeaseExtension(extended=await self._extend_own_lease())

    async def _extend_own_lease(self) -> bool:
        with trio.move_on_after(EXTEND_SECONDS):
            if (leases := self._leases.loaded) is not None:
                await leases.extend_lease()
            return True
        log.warning("cannot extend this node's lease: without a quorum its fail-over VMs freeze")
        return False

    async def _request_extension(self, node: Node) -> bool:
        why = "it has not reached a quorum"
        with trio.move_on_after(EXTEND_SECONDS + 1):
            try:
                request = Departure(shuts_down=self.shuts_down)
                if (await EXTEND_LEASE.call(self._peers, node.id, request)).extended:
                    return True
            except NovaCronError as exc:
                why = str(exc)
        log.warning("node has not confirmed a longer lease: %s", why, extra={"peer": node.name})
        return False
