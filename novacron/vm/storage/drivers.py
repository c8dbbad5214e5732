"""The registry of pool drivers. Each is imported when a pool first needs it, to keep boot fast."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Final, cast

from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools

if TYPE_CHECKING:
    from novacron.vm.storage.driver import PoolDriver
    from novacron.vm.storage.trash import PoolTrash

    _Classes = tuple[type[PoolDriver], type[PoolTrash]]


@cache
def _import_directory() -> _Classes:
    from novacron.vm.storage.directory.driver import DirectoryDriver
    from novacron.vm.storage.directory.trash import DirectoryTrash

    return DirectoryDriver, DirectoryTrash


@cache
def _import_rbd() -> _Classes:
    from novacron.vm.storage.rbd.driver import RbdDriver
    from novacron.vm.storage.rbd.trash import RbdTrash

    return RbdDriver, RbdTrash


DRIVERS: Final[dict[str, Callable[[], _Classes]]] = {
    "directory": _import_directory,
    "rbd": _import_rbd,
}


def driver_for(pools: Pools, name: str) -> PoolDriver:
    """Return the driver of pool *name*. Raises VmNotFoundError for an unknown pool."""
    if name in pools.given_up:
        from novacron.vm.storage.given_up import GivenUpDriver

        return cast("PoolDriver", GivenUpDriver(name))
    pool = pools.get(name)
    driver, _ = DRIVERS[pool.driver]()
    return driver(pools, pool)


def trash_of(pool: Pool) -> PoolTrash:
    _, trash = DRIVERS[pool.driver]()
    return trash(pool)
