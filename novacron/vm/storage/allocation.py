"""The space that new disks and overlays take at once in pools without ``thin_overlays``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from novacron.vm.spec import Disk
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import EMPTY_VOLUME_BYTES


def is_thick(pools: Pools, name: str) -> bool:
    """Return whether each volume in pool *name* takes its full size; False if it is unknown."""
    pool = pools.configured().get(name)
    return not (pool is None or pool.capabilities.thin_overlays or name in pools.given_up)


def thick_disks(pools: Pools, disks: Iterable[Disk]) -> list[Disk]:
    return [disk for disk in disks if disk.kind == "disk" and is_thick(pools, disk.pool)]


def allocated_bytes(pools: Pools, name: str, size_bytes: int) -> int:
    """Return what a new disk or overlay of this size takes at once in pool *name*."""
    is_taken = size_bytes and is_thick(pools, name)
    return driver_for(pools, name).allocated_bytes(size_bytes) if is_taken else 0


def by_pool(pools: Pools, disks: Iterable[Disk]) -> Counter[str]:
    """Return what a new volume for each of *disks* takes at once, in the pools where it does."""
    needed: Counter[str] = Counter()
    for disk in thick_disks(pools, disks):
        needed[disk.pool] += allocated_bytes(pools, disk.pool, disk.size_bytes)
    return needed


def growth_bytes(pools: Pools, disk: Disk, size_bytes: int) -> int:
    now, then = (allocated_bytes(pools, disk.pool, one) for one in (disk.size_bytes, size_bytes))
    return max(0, then - now)


async def require_room(
    pools: Pools, disks: Iterable[Disk], what: str, freed: Iterable[Disk] = ()
) -> None:
    """Raise VmCapacityError unless new volumes for all *disks* fit, once the *freed* are deleted."""
    for name, size_bytes in sorted((by_pool(pools, disks) - by_pool(pools, freed)).items()):
        await pools.require_space(pools.get(name), size_bytes, what, staged=False)


async def require_thin_room(pools: Pools, disks: Iterable[Disk], what: str) -> None:
    """For a dry run: raise VmCapacityError unless an empty volume fits where *disks* take no space.

    :func:`require_room` checks their other pools.
    """
    volumes = [disk for disk in disks if disk.kind == "disk"]
    for name in sorted({disk.pool for disk in volumes} - by_pool(pools, volumes).keys()):
        await pools.require_space(pools.get(name), EMPTY_VOLUME_BYTES, what, staged=False)
