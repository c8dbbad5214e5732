"""Guards that go by the identity of pools, since two names may be twins: lead to one directory."""

from __future__ import annotations

import logging

from novacron.vm.errors import VmConflictError
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import Volume

log = logging.getLogger("novacron.vm")


async def check_not_twins(pools: Pools, source: str, target: str, what: str) -> None:
    """Raise VmConflictError if a copy from *source* to *target* might be the original itself."""
    if await pools.twins(source, [target]):
        raise VmConflictError(
            what,
            why=f"pools {source} and {target} are twins: they have the same directory or identity",
            remedy="choose another pool; `novacron doctor` says how to separate twins",
            key="vm.pools",
        )


async def is_spare_copy(pools: Pools, spare: Volume, kept: Volume) -> bool:
    """Return whether *kept* exists and is another file than *spare*, which may then be deleted.

    Raises PoolUnavailableError while the pool of *kept* is absent.
    """
    await pools.require_present({kept.pool} - pools.given_up)
    if spare == kept or (spare.name == kept.name and await pools.twins(spare.pool, [kept.pool])):
        return False
    if await driver_for(pools, kept.pool).exists(kept.name):
        return True
    log.info("keeping %s in pool %s: pool %s has no copy", spare.name, spare.pool, kept.pool)
    return False
