"""Probes: empty files with random names, by which another node proves that it sees the same storage."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

import trio

from novacron.durable import fsync_directory
from novacron.vm.storage.pools import Pool, Pools, PoolUnavailableError

NAME_PATTERN = r"^[0-9a-z-]{0,64}\.[0-9a-f]{16}$"


@contextlib.asynccontextmanager
async def placed(pools: Pools, pool: Pool) -> AsyncIterator[str]:
    """The name of a new probe in *pool*. No NFS client can have cached that this name is missing.

    Raises PoolUnavailableError.
    """
    await pools.check(pool)
    path = pool.new_place()

    def create(pool: Pool) -> None:
        path.touch(0o600, exist_ok=False)
        fsync_directory(pool.incoming)

    try:
        await pools.in_thread(pool, create)
        yield path.name
    finally:
        # One that stays is removed at the node's next start.
        with trio.CancelScope(shield=True), contextlib.suppress(PoolUnavailableError):
            await pools.in_thread(pool, lambda pool: path.unlink(missing_ok=True))


def is_in(name: str, pool: Pool) -> bool:
    """Whether *pool* shows the probe *name*. Blocks."""
    return (pool.incoming / name).exists()
