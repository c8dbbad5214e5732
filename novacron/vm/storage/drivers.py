"""The registry of pool drivers."""

from __future__ import annotations

from typing import Final

from novacron.vm.storage.directory.driver import DirectoryDriver
from novacron.vm.storage.driver import PoolDriver
from novacron.vm.storage.pools import Pools

DRIVERS: Final[dict[str, type[PoolDriver]]] = {"directory": DirectoryDriver}


def driver_for(pools: Pools, name: str) -> PoolDriver:
    """Return the driver of pool *name*. Raises VmNotFoundError for an unknown pool."""
    pool = pools.get(name)
    return DRIVERS[pool.driver](pools, pool)
