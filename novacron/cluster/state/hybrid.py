"""One store over both backends: gossip for keys under ``gossip/``, Raft for the rest.

A key never changes backend, so a mode change moves and loses nothing. A commit, list or watch uses
one backend; a prefix shorter than ``gossip/`` goes to Raft.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio

from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.gossip.store import PREFIX
from novacron.cluster.state.mode import GossipMode
from novacron.cluster.state.store import (
    DEFAULT_TIMEOUT_SECONDS,
    PROBE_KEY,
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
    def __init__(self, consensus: StateStore, gossip: StateStore, mode: GossipMode) -> None:
        self._consensus = consensus
        self._gossip = gossip
        self._mode = mode

    async def get(
        self, key: str, reads: Reads = "linearizable", *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Entry | None:
        """Read one key from the gossip or the Raft store, depending on its prefix."""
        return await self._backend_for_key(key).get(key, reads, within=within)

    async def list(
        self, prefix: str, reads: Reads = "linearizable", *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Listing:
        """List the entries under *prefix* from the gossip or the Raft store."""
        return await self._backend_for_key(prefix).list(prefix, reads, within=within)

    async def list_patiently(
        self, prefix: str, on_progress: Callable[[], None] = lambda: None
    ) -> Listing:
        """List the entries under *prefix* for as long as that makes progress."""
        return await self._backend_for_key(prefix).list_patiently(prefix, on_progress)

    async def list_unchanged(
        self, prefix: str, since: Revision, *, within: float = DEFAULT_TIMEOUT_SECONDS
    ) -> Listing:
        """List the entries under *prefix* that have not changed after *since*."""
        return await self._backend_for_key(prefix).list_unchanged(prefix, since, within=within)

    def watch(self, prefix: str, after: Revision) -> Watch:
        """Watch the keys under *prefix* in the gossip or the Raft store."""
        return self._backend_for_key(prefix).watch(prefix, after)

    async def commit(
        self,
        expected: Sequence[Expect],
        changes: Sequence[Put | Delete],
        *,
        within: float = DEFAULT_TIMEOUT_SECONDS,
    ) -> Revision | None:
        """Apply *changes* atomically in the gossip or the Raft store, depending on their keys."""
        if any(item.key.startswith(PREFIX) for item in (*expected, *changes)):
            return await self._gossip.commit(expected, changes, within=within)
        deadline = trio.current_time() + within
        if self._mode.gossip_reason:
            # Probe first: without a leader, a write may apply long after its caller gave up. But do
            # not wait for gossip mode to end: VMs stay frozen until a heartbeat succeeds.
            check_commit(expected, changes)
            try:
                await self._consensus.get(PROBE_KEY, within=within)
            except StateUnavailableError as exc:
                raise StateUnavailableError(
                    "cannot write to the cluster state in gossip mode",
                    why=exc.why,
                    remedy="run `novacron cluster status` to see which voters to bring back",
                ) from exc
        return await self._consensus.commit(
            expected, changes, within=deadline - trio.current_time()
        )

    def _backend_for_key(self, key: str) -> StateStore:
        return self._gossip if key.startswith(PREFIX) else self._consensus
