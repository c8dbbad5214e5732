"""Pools that are gone for good: the proof of it, and a driver with which clean-ups can finish."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import NoReturn

import trio

from novacron.pacing import stalls
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.pool import given_up_error
from novacron.vm.storage.pool_identity import PoolMismatchError, read_identity
from novacron.vm.storage.pool_threads import TIMEOUT_SECONDS
from novacron.vm.storage.pools import Pools, pools_of

log = logging.getLogger("novacron.vm")


class GivenUpDriver:
    """Is empty to whoever deletes, and refuses everything else. It never touches the storage."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, attribute: str) -> NoReturn:
        raise given_up_error(self._name)

    async def _do_nothing(self, *arguments: object, **options: object) -> None:
        return None

    async def _find_nothing(self, *arguments: object) -> bool:
        return False

    delete = delete_vm = delete_empty_vm_directory = delete_records = _do_nothing
    merge_unneeded_overlays = _do_nothing
    exists = has_vm_directory = has_unmerged_overlays = _find_nothing

    async def list_vm_volumes(self, vm_id: str) -> dict[str, str]:
        return {}

    async def vms_using_image(self, name: str) -> list[str]:
        return []


async def find_former_directory(pools: Pools, name: str) -> Path | None:
    """Return a directory that has the identity of the absent or unconfigured pool *name*."""
    known = (await pools.remembered()).get(name)
    if known is None or not known.id:
        return None
    places = [one for one in pools.all() if one.capabilities.on_file_system and one.name != name]
    paths = [pool.path for pool in places if not pools.absence_error([pool.name])]
    if name not in pools.configured():
        paths.append(Path(known.path))
    for path in paths:
        with stalls.move_on_after(TIMEOUT_SECONDS), contextlib.suppress(OSError, PoolMismatchError):
            found = await trio.to_thread.run_sync(read_identity, path, abandon_on_cancel=True)
            if found == known.id:
                return path
    return None


async def give_up_if_scrapped(
    pools: Pools, name: str, vms: Collection[Vm], images: Mapping[str, Image]
) -> None:
    """Give up the unconfigured pool *name* if it was emptied but for snapshots, and is gone.

    The operator has then said so already. Nothing is saved, so the pool is used again as soon as
    a start of the node finds it in vm.pools.
    """
    needed = {image.pool for image in images.values()}.union(*(pools_of(vm, images) for vm in vms))
    # Only directories are remembered: a Ceph pool may be waiting for the cluster state.
    if name in needed or name not in await pools.remembered():
        return
    if await find_former_directory(pools, name) is None:
        log.warning("giving up pool %s: it is not in vm.pools, and its directory is gone", name)
        pools.give_up(name)
