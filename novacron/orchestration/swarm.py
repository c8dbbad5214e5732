"""This node's part in the cluster: what it knows of the other hosts, and what it decides with them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import trio

from novacron.component import JsonObject
from novacron.config.schema import OrchestrationSettings
from novacron.orchestration.failover.service import FailoverService
from novacron.orchestration.hosts.forwarder import Forwarder
from novacron.orchestration.hosts.neighbours import Neighbours
from novacron.orchestration.hosts.own import OwnHost
from novacron.orchestration.migration.drains import Drains
from novacron.orchestration.parts import Parts
from novacron.orchestration.peers import Node, Peers
from novacron.orchestration.replication.replicas import Replicas
from novacron.orchestration.replication.service import Replication
from novacron.orchestration.scheduler.rebalancer import Rebalancer
from novacron.orchestration.scheduler.service import Scheduler

if TYPE_CHECKING:
    from novacron.cluster.state.component import State


class Swarm:
    """Args:
    mode: The network mode as it is now.
    opened: Returns once the records of this node are read. Before that there seems to be no machine, and
      whoever asks would believe it.
    state: What the nodes share.
    company: Returns once this node knows another.
    """

    def __init__(
        self,
        own: Node,
        parts: Parts,
        peers: Peers,
        settings: OrchestrationSettings,
        mode: Callable[[], str],
        opened: Callable[[], Awaitable[None]],
        state: State | None = None,
        company: Callable[[], Awaitable[None]] = trio.sleep_forever,
    ) -> None:
        self._opened = opened
        self._events = parts.events
        self._state = state
        self._company = company
        self.host = OwnHost(own, parts, peers, settings.labels, mode)
        self.neighbours = Neighbours(own, peers, self._tell)
        self.forwarder = Forwarder(peers, self.neighbours, parts.machines, parts.tasks)
        known = (self.host, self.neighbours, self.forwarder)
        self.scheduler = Scheduler(parts, *known, peers, settings.fill_to)
        self.rebalancer = Rebalancer(parts, *known, settings.fill_to)
        self.drains = Drains(parts, self.host, self.neighbours, peers, settings)
        self.replication = Replication(
            parts, self.host, self.neighbours, peers, self.scheduler.fetcher
        )
        self.replicas = Replicas(parts, self.replication.replica_store)
        self.failover = FailoverService(
            parts, self.host, self.neighbours, self.replication, settings, state, company
        )

    async def gossip(self) -> None:
        """Tell the others what changes here, and hear what changes there."""
        if self._state is None:
            return
        await self._company()
        store = await self._state.store()
        # Here: a node that is alone needs none of it.
        from novacron.orchestration.hosts.reports import Reports

        await Reports(store, self.neighbours, self._events, self._tell).run()

    async def _tell(self, asked: JsonObject) -> JsonObject:
        await self._opened()
        return await self.host.tell(asked)
