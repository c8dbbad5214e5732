"""Simulate gossip on more nodes than a host can run: real replicas, simulated time and network."""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable
from functools import partial
from random import Random

from bench.harness import percentile
from novacron.cluster.state.gossip.core import (
    GOSSIP_INTERVAL_SECONDS,
    PUSH_INTERVAL_SECONDS,
    Changes,
    GossipReplica,
    Members,
    Message,
)

DELAY_SECONDS = (0.005, 0.05)
"""Range of the uniformly distributed message delay."""


class _Cluster:
    def __init__(self, count: int, loss: float) -> None:
        self.messages = 0
        self._loss = loss
        self._random = Random(count)
        self._now = 0.0
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._reached = 0
        self._push_from: dict[str, float] = {}
        self._replicas: dict[str, GossipReplica] = {}
        members = Members(map(str, range(count)))
        for id in members.ordered:
            self._replicas[id] = GossipReplica(id, 1, self._random, partial(self._on_change, id))
            self._replicas[id].set_members(members)
            self._schedule(
                self._random.uniform(0, GOSSIP_INTERVAL_SECONDS),
                partial(self._run_gossip_round, id),
            )

    def propagate_change(self) -> float:
        """Make a change on a random node and return the seconds until all nodes have it."""
        began, self._reached = self._now, 0
        self._random.choice(list(self._replicas.values())).write({"key": b"value"})
        while self._reached < len(self._replicas):
            self._now, _, act = heapq.heappop(self._due)
            act()
        return self._now - began

    def _schedule(self, seconds: float, callback: Callable[[], None]) -> None:
        heapq.heappush(self._due, (self._now + seconds, next(self._order), callback))

    def _on_change(self, id: str, owner: str, changes: Changes) -> None:
        self._reached += 1
        self._schedule(max(0.0, self._push_from.get(id, 0.0) - self._now), partial(self._push, id))

    def _push(self, id: str) -> None:
        peers, message = self._replicas[id].next_push()
        if peers:
            self._push_from[id] = self._now + PUSH_INTERVAL_SECONDS
        for peer in peers:
            self._send(self._on_request, id, peer, message)

    def _run_gossip_round(self, id: str) -> None:
        for peer in self._replicas[id].choose_partners():
            self._send(self._on_request, id, peer, self._replicas[id].build_digest_message())
        self._schedule(GOSSIP_INTERVAL_SECONDS, partial(self._run_gossip_round, id))

    def _send(
        self,
        handler: Callable[[str, str, Message], None],
        source: str,
        target: str,
        message: Message,
    ) -> None:
        self.messages += 1
        if self._random.random() >= self._loss:
            self._schedule(
                self._random.uniform(*DELAY_SECONDS), partial(handler, source, target, message)
            )

    def _on_request(self, source: str, target: str, message: Message) -> None:
        self._send(
            self._on_response,
            target,
            source,
            self._replicas[target].handle_request(source, message),
        )

    def _on_response(self, source: str, target: str, message: Message) -> None:
        if (second := self._replicas[target].handle_response(source, message)) is not None:
            self._send(self._on_request, target, source, second)


def simulate(count: int, loss: float, changes: int) -> dict[str, float]:
    """Simulate *changes* successive changes on *count* nodes with message loss rate *loss*."""
    cluster = _Cluster(count, loss)
    seconds = [cluster.propagate_change() for _ in range(changes)]
    return {
        "nodes": count,
        "loss": loss,
        "changes": changes,
        "all_p50": round(percentile(seconds, 0.5), 3),
        "all_p99": round(percentile(seconds, 0.99), 3),
        "messages_per_node": round(cluster.messages / count / changes, 1),
    }
