"""Detects whether a Raft leader is reachable, and falls back to gossip mode if not."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

import trio

from novacron.cluster.state.errors import StateError, StateFullError
from novacron.cluster.state.gossip.store import GossipStore, prefix_of
from novacron.cluster.state.store import StateStore
from novacron.observe import Gauge

logger = logging.getLogger("novacron.state")

_GOSSIP_MODE: Final = Gauge(
    "novacron_state_gossip_mode",
    "1 while this node is in gossip mode: no leader is reachable, or dwcp.ass.mode forces it.",
)
LEADERLESS: Final = 5.0
"""Time without a leader before gossip mode starts; an election takes 1 to 3 s."""
GOOD_READS: Final = 3
"""Consecutive successful probes that end gossip mode."""
READ_EVERY: Final = 1.0
MERGE_WITHIN: Final = 2.0
PROBE: Final = "cluster/probe"
"""Never written. Only a leader can confirm that it is absent."""
RECORD: Final = "mode"
"""Exists while a node is in gossip mode; the value is the reason."""
CHOSEN: Final = "dwcp.ass.mode is gossip"


class Mode:
    """Tracks whether this node is in gossip mode.

    Args:
      consensus: The store replicated by the voters.
      forced: Stay in gossip mode even if a leader is reachable.
    """

    def __init__(self, decided: StateStore, gossip: GossipStore, *, chosen: bool = False) -> None:
        self.chosen = chosen
        self.why_gossip = CHOSEN if chosen else ""
        """Empty outside gossip mode."""
        self._decided = decided
        self._gossip = gossip

    async def run(self) -> None:
        await self._set(self.why_gossip)
        good = 0
        while not self.chosen:
            try:
                await self._decided.get(PROBE, within=LEADERLESS)
            except StateError as exc:
                good = 0
                if not self.why_gossip:
                    last = exc.why or exc.what
                    await self._set(f"no leader has responded for {LEADERLESS:g} s ({last})")
                    logger.warning("switching to gossip mode: %s", self.why_gossip)
            else:
                good += 1
                if good >= GOOD_READS:
                    await self.leave_gossip()
            await trio.sleep(READ_EVERY)

    async def leave_gossip(self) -> None:
        """Leave gossip mode, after syncing with peers that may have been partitioned."""
        if self.why_gossip and not self.chosen:
            exchange = self._gossip.exchange
            await exchange.merge(exchange.others(), MERGE_WITHIN)
            await self._set("")
            logger.info("a leader is reachable again; leaving gossip mode")

    async def others_in_gossip(self) -> list[str]:
        """Return the ids of the connected peers that report being in gossip mode."""
        return [
            id
            for id in self._gossip.exchange.connected()
            if await self._gossip.get(prefix_of(id) + RECORD, "eventual") is not None
        ]

    async def _set(self, why: str) -> None:
        self.why_gossip = why
        _GOSSIP_MODE.set(float(bool(why)))
        key = self._gossip.own + RECORD
        # The record is for display only.
        with suppress(StateFullError):
            await (self._gossip.put(key, why.encode()) if why else self._gossip.delete(key))
