"""Both kinds of state behind one interface: keys below ``gossip/`` go from node to node, the voters keep the rest.

A key never changes sides, so a change of mode has nothing to move and nothing to lose. A commit, a list and a watch
stay on one side: a prefix shorter than ``gossip/`` is the voters'.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from novacron.cluster.state.errors import StateAwayError
from novacron.cluster.state.gossip.store import PREFIX
from novacron.cluster.state.mode import PROBE, Mode
from novacron.cluster.state.store import (
    WITHIN,
    Delete,
    Entry,
    Expect,
    Listing,
    Put,
    Reads,
    Revision,
    StateStore,
    Watch,
    check_commit,
)


class HybridStore(StateStore):
    def __init__(self, decided: StateStore, gossip: StateStore, mode: Mode) -> None:
        self._decided = decided
        self._gossip = gossip
        self._mode = mode

    async def get(
        self, key: str, reads: Reads = "linearizable", *, within: float = WITHIN
    ) -> Entry | None:
        return await self._side(key).get(key, reads, within=within)

    async def list(
        self, prefix: str, reads: Reads = "linearizable", *, within: float = WITHIN
    ) -> Listing:
        return await self._side(prefix).list(prefix, reads, within=within)

    def watch(self, prefix: str, after: Revision) -> Watch:
        return self._side(prefix).watch(prefix, after)

    async def commit(
        self,
        expected: Sequence[Expect],
        changes: Sequence[Put | Delete],
        *,
        within: float = WITHIN,
    ) -> Revision | None:
        if any(item.key.startswith(PREFIX) for item in (*expected, *changes)):
            return await self._gossip.commit(expected, changes, within=within)
        give_up = trio.current_time() + within
        if self._mode.why_gossip:
            # A change sent to voters without a leader may be made long after its caller has given up. It does
            # not wait for the mode to end, though: machines stand still until a heartbeat gets through.
            check_commit(expected, changes)
            try:
                await self._decided.get(PROBE, within=within)
            except StateAwayError as exc:
                raise StateAwayError(
                    "nothing is decided in gossip mode",
                    why=exc.why,
                    remedy="`novacron cluster status` says which voters have to be back",
                ) from exc
        return await self._decided.commit(expected, changes, within=give_up - trio.current_time())

    def _side(self, key: str) -> StateStore:
        return self._gossip if key.startswith(PREFIX) else self._decided
