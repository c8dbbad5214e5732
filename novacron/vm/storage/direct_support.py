"""Finds the pools in which a VM's disks cannot bypass the host's page cache."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable

from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage import mounts
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pool_identity import IDENTITY_FILE
from novacron.vm.storage.pools import Pools


async def why_not_direct(pools: Pools, pool: Pool) -> str:
    """Return why the files of *pool* cannot be opened with ``O_DIRECT``, if so."""
    return await pools.in_thread(pool, _probe) if pool.capabilities.on_file_system else ""


def _probe(pool: Pool) -> str:
    try:
        os.close(os.open(pool.path / IDENTITY_FILE, os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC))
    except OSError as exc:
        if exc.errno == errno.EINVAL:  # The checks of the pool report any other error.
            kind = mounts.file_system_of(pool.path) or "unknown"
            return f"the file system of pool {pool.name} ({kind}) has no direct I/O"
    return ""


def pools_needing_direct(vm: Vm | None) -> set[str]:
    """Return the pools in which the VM's ``disk_cache`` insists on direct I/O."""
    if vm is None or vm.disk_cache != "direct":
        return set()
    return {disk.pool for disk in vm.disks if disk.kind == "disk"}


async def check_direct(pools: Pools, names: Iterable[str], what: str) -> None:
    """Raise VmUnavailableError unless all of these pools have direct I/O."""
    for name in sorted(names):
        if why := await why_not_direct(pools, pools.get(name)):
            raise VmUnavailableError(
                what, why=why, remedy="set the VM's --disk-cache to auto, or use another pool"
            )
