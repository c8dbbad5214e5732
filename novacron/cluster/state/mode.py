"""Detects whether a Raft leader is reachable, and falls back to gossip mode if not."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

import trio

from novacron.cluster.state.client import StateClient
from novacron.cluster.state.errors import StateError, StateFullError
from novacron.cluster.state.gossip.store import GossipStore, prefix_of
from novacron.cluster.state.store import PROBE_KEY
from novacron.observe import Gauge
from novacron.pacing.retry import seconds_to_tick

logger = logging.getLogger("novacron.state")

_GOSSIP_MODE: Final = Gauge(
    "novacron_state_gossip_mode",
    "1 while this node is in gossip mode: no leader is reachable, or dwcp.ass.mode forces it.",
)
LEADER_TIMEOUT_SECONDS: Final = 5.0
"""Time without a leader before gossip mode starts; an election takes 1 to 3 s."""
PROBES_TO_RECOVER: Final = 3
"""Consecutive successful probes that end gossip mode."""
PROBE_INTERVAL_SECONDS: Final = 1.0
SYNC_TIMEOUT_SECONDS: Final = 2.0
MODE_KEY: Final = "mode"
"""Exists while a node is in gossip mode; the value is the reason."""
FORCED_GOSSIP_REASON: Final = "dwcp.ass.mode is gossip"


class GossipMode:
    """Tracks whether this node is in gossip mode; *forced* keeps it there despite a leader."""

    def __init__(
        self, consensus: StateClient, gossip: GossipStore, *, forced: bool = False
    ) -> None:
        self.forced = forced
        self.gossip_reason = FORCED_GOSSIP_REASON if forced else ""
        """Empty outside gossip mode."""
        self._consensus = consensus
        self._gossip = gossip

    async def run(self) -> None:
        """Probe for a Raft leader every second, entering or leaving gossip mode accordingly."""
        await self._set_and_publish_reason(self.gossip_reason)
        good, late_seconds = 0, 0.0
        while not self.forced:
            try:
                await self._consensus.get(PROBE_KEY, within=LEADER_TIMEOUT_SECONDS - late_seconds)
            except StateError as exc:
                good = 0
                if not self.gossip_reason:
                    last = exc.why or exc.what
                    await self._set_and_publish_reason(
                        f"no leader has responded for {LEADER_TIMEOUT_SECONDS:g} s ({last})"
                    )
                    logger.warning(
                        "switching the cluster state to gossip mode: %s", self.gossip_reason
                    )
            else:
                good += 1
                if good >= PROBES_TO_RECOVER:
                    await self.leave_gossip()
            late_seconds = await self._wait_until_probe_is_due()

    async def _wait_until_probe_is_due(self) -> float:
        """Let other reads, as of the heartbeats, stand in for probes. Return the time so lost."""
        confirmed_at = self._consensus.confirmed_at
        await trio.sleep(PROBE_INTERVAL_SECONDS)
        if self.gossip_reason or confirmed_at == self._consensus.confirmed_at:
            return 0.0
        while True:
            now = trio.current_time()
            late_seconds = now - self._consensus.confirmed_at - PROBE_INTERVAL_SECONDS
            if late_seconds > PROBE_INTERVAL_SECONDS / 4:
                return min(late_seconds, PROBE_INTERVAL_SECONDS)
            await trio.sleep(seconds_to_tick(now, PROBE_INTERVAL_SECONDS))

    async def leave_gossip(self) -> None:
        """Leave gossip mode, after syncing with peers that may have been partitioned."""
        if self.gossip_reason and not self.forced:
            exchange = self._gossip.exchange
            await exchange.sync_with(exchange.sources(), SYNC_TIMEOUT_SECONDS)
            await self._set_and_publish_reason("")
            logger.info("a leader is reachable again; leaving gossip mode")

    async def others_in_gossip(self) -> list[str]:
        """Return the ids of the connected peers that report being in gossip mode."""
        return [
            id
            for id in self._gossip.exchange.connected_peers()
            if await self._gossip.get(prefix_of(id) + MODE_KEY, "eventual") is not None
        ]

    async def _set_and_publish_reason(self, why: str) -> None:
        """Set and gossip the reason why this node is in gossip mode; empty when it is not."""
        self.gossip_reason = why
        _GOSSIP_MODE.set(float(bool(why)))
        key = self._gossip.own_prefix + MODE_KEY
        # The record is for display only.
        with suppress(StateFullError):
            await (self._gossip.put(key, why.encode()) if why else self._gossip.delete(key))
