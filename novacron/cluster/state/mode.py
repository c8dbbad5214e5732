"""Whether a node can have things decided, or has gossip alone: found out by reading, and told to the others."""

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
    "1 while this node has gossip alone: it reaches no leader, or dwcp.ass.mode says so.",
)
LEADERLESS: Final = 5.0
"""Seconds without a leader that make gossip mode; an election takes 1 to 3."""
GOOD_READS: Final = 3
"""In a row, before it ends."""
READ_EVERY: Final = 1.0
MERGE_WITHIN: Final = 2.0
PROBE: Final = "cluster/probe"
"""Nobody writes it: only a leader can confirm that it is not there."""
RECORD: Final = "mode"
"""A node has this record while it is in gossip mode; the value says why."""
CHOSEN: Final = "dwcp.ass.mode is gossip"


class Mode:
    """
    Args:
      decided: The state that the voters keep.
      chosen: Whether this node is to do with gossip, whomever it reaches.
    """

    def __init__(self, decided: StateStore, gossip: GossipStore, *, chosen: bool = False) -> None:
        self.chosen = chosen
        self.why_gossip = CHOSEN if chosen else ""
        """Why this node is in gossip mode; empty: it is not."""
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
                    await self._set(f"no leader has answered for {LEADERLESS:g} s ({last})")
                    logger.warning("this node goes on in gossip mode: %s", self.why_gossip)
            else:
                good += 1
                if good >= GOOD_READS:
                    await self.leave_gossip()
            await trio.sleep(READ_EVERY)

    async def leave_gossip(self) -> None:
        """There is a leader: learn what happened on the other side, and say so."""
        if self.why_gossip and not self.chosen:
            exchange = self._gossip.exchange
            await exchange.merge(exchange.others(), MERGE_WITHIN)
            await self._set("")
            logger.info("a leader answers again: gossip mode has ended")

    async def others_in_gossip(self) -> list[str]:
        """Ids of the nodes that say so. Without a session one may have stopped since, and does not count."""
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
