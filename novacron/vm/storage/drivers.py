"""Finds a pool's driver and trash."""

from __future__ import annotations

from typing import cast

from novacron.vm.storage.driver import PoolDriver
from novacron.vm.storage.given_up import GivenUpDriver
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.registry import load_driver
from novacron.vm.storage.trash import PoolTrash


def driver_for(pools: Pools, name: str) -> PoolDriver:
    """Return the driver of pool *name*. Raises VmNotFoundError for an unknown pool."""
    if name in pools.given_up:
        return cast(PoolDriver, GivenUpDriver(name))
    return pool_driver(pools, pools.get(name))


def has_block_devices(pools: Pools, name: str) -> bool:
    """Return whether pool *name* has that capability; False if it is unknown or given up."""
    return any(pool.name == name and pool.capabilities.block_devices for pool in pools.all())


def pool_driver(pools: Pools, pool: Pool) -> PoolDriver:
    driver: type[PoolDriver] = load_driver(pool.driver_name)
    return driver(pools, pool)


def trash_of(pool: Pool) -> PoolTrash:
    driver: type[PoolDriver] = load_driver(pool.driver_name)
    return driver.trash(pool)
