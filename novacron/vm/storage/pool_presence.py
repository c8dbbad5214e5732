"""Finds out whether each pool is there, and remembers the result.

A directory is *available* while it has the identity that the node remembers, else *absent*. An
unknown empty directory is *new*, and gets its identity with the first change. So a node that boots
before its file server writes nothing into the mount point, and adopts the pool later. Any other
storage is available while its driver's probe succeeds.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Protocol

import trio

from novacron.pacing import stalls
from novacron.vm.storage import pool_identity, pool_threads
from novacron.vm.storage.pool import (
    LOCAL,
    Pool,
    PoolStatus,
    PoolUnavailableError,
    copy_error,
    give_up_hint,
    pool_timeout_error,
    remove_leftovers,
    revalidate_directories,
)
from novacron.vm.storage.pool_identity import KnownPools
from novacron.vm.storage.pool_threads import PoolThreads


class PoolEvidence(Protocol):
    """Outside knowledge about a pool whose identity the node has not seen yet."""

    def recorded(self, pool: str) -> Mapping[str, str]:
        """Map the relative path of each VM and image recorded in *pool* to its name."""

    async def identity_on_peers(self, pool: str) -> str:
        """Return the identity that another node knows for the shared *pool*, if any."""


class PoolPresence:
    def __init__(
        self,
        pools: Mapping[str, Pool],
        known: KnownPools,
        threads: PoolThreads,
        evidence: PoolEvidence | None,
    ) -> None:
        """The caller keeps *pools* up to date, and calls :meth:`add` for each that comes later."""
        self._pools, self._threads, self._evidence = pools, threads, evidence
        self._known = known
        self.ever_present: set[str] = set()
        self._status = {name: PoolStatus("new", pool.id) for name, pool in pools.items()}
        self._stamps: dict[str, str] = {}
        self._status_changed = trio.Event()
        self._locks = {name: trio.Lock() for name in pools}
        self._with_leftovers = {pool.name for pool in pools.values() if pool.id}

    def add(self, pool: Pool) -> None:
        self._status[pool.name] = PoolStatus("new", pool.id)
        self._locks[pool.name] = trio.Lock()
        self.expect_leftovers(pool)
        self.signal_change()

    def expect_leftovers(self, pool: Pool) -> None:
        """Have the last run's unfinished files removed when the pool is next found."""
        self._with_leftovers.add(pool.name)

    def status(self, name: str) -> PoolStatus:
        return self._status[name]

    def stamp(self, name: str) -> str:
        return self._stamps.get(name, "")

    def signal_change(self) -> None:
        self._status_changed.set()
        self._status_changed = trio.Event()

    async def wait_changed(self) -> None:
        await self._status_changed.wait()

    async def probe(self, pool: Pool, ask_server: Callable[[], Awaitable[None]]) -> PoolStatus:
        """Update the status of a pool off a file system. *ask_server* raises if it is absent."""
        try:
            async with self._locks[pool.name]:
                await self._remove_leftovers_once(pool)
            await ask_server()
        except PoolUnavailableError as exc:
            return self._set_status(pool, PoolStatus("absent", pool.id, exc))
        return self._set_status(pool, PoolStatus("available", pool.id))

    async def identify(self, pool: Pool, *, ask_peers: bool, initialize: bool) -> PoolStatus:
        """Update the status of a directory. If it is new, *initialize* gives it an identity."""
        status = await self._identify_once(pool, "", initialize=False)
        if status.state == "new":
            on_peers = ""
            if ask_peers and pool.shared and self._evidence is not None:
                on_peers = await self._evidence.identity_on_peers(pool.name)
            if on_peers or initialize:
                status = await self._identify_once(pool, on_peers, initialize=initialize)
        return status

    async def trust(self, pool: Pool) -> None:
        """Remember the identity that the pool's directory has now."""
        async with self._locks[pool.name]:
            await self._threads.run(pool, self._known.trust)

    def _set_status(self, pool: Pool, status: PoolStatus) -> PoolStatus:
        if status.error and pool.name != LOCAL:
            remedy = "; ".join(filter(None, (status.error.remedy, give_up_hint(pool.name))))
            status = status._replace(error=copy_error(status.error, remedy))
        self.ever_present.update(() if status.error else [pool.name])
        before, self._status[pool.name] = self._status[pool.name], status
        if (status.state, status.id) != (before.state, before.id):
            self.signal_change()
        return status

    async def _identify_once(self, pool: Pool, on_peers: str, *, initialize: bool) -> PoolStatus:
        """Read the pool's identity with a timeout, store its status and signal any change."""
        before = self._status[pool.name]
        status = PoolStatus("absent", before.id, pool_timeout_error(pool))
        # The lock blocks changes until leftovers are removed, and orders the results.
        with stalls.move_on_after(pool_threads.TIMEOUT_SECONDS):
            async with self._locks[pool.name]:
                status = await self._identify_locked(pool, on_peers, initialize)
        return self._set_status(pool, status)

    async def _identify_locked(self, pool: Pool, on_peers: str, initialize: bool) -> PoolStatus:
        """Verify or adopt the pool's identity and remove leftovers. The pool's lock is held."""
        pool = self._pools.get(pool.name, pool)
        try:
            if pool.shared:
                await self._threads.run(pool, revalidate_directories)
            status = await self._threads.run(pool, self._known.verify)
            if status is None:
                recorded = self._evidence.recorded(pool.name) if self._evidence else {}
                status = await self._threads.run(
                    pool, partial(self._known.adopt, recorded, on_peers, initialize)
                )
            if status.state == "available" and pool.shared:
                self._stamps[pool.name] = await self._threads.run(
                    pool, lambda pool: pool_identity.read_stamp(pool.path)
                )
            # Also in a new pool: later, its unfinished files may be those of a twin's first write.
            await self._remove_leftovers_once(pool)
        except PoolUnavailableError as exc:
            return PoolStatus("absent", self._known.identity(pool.name), exc)
        return status

    async def _remove_leftovers_once(self, pool: Pool) -> None:
        if pool.name in self._with_leftovers:
            await self._threads.run(pool, remove_leftovers)
            self._with_leftovers.discard(pool.name)
