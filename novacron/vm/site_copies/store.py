"""The copies in one pool: ``site-copies/PAIRING/PROJECT/VM/``."""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

import trio

from novacron.vm.errors import VmInvalidError
from novacron.vm.site_copies.block_index import BlockIndex
from novacron.vm.site_copies.connections import Connections
from novacron.vm.site_copies.copy import Histories, Scope, SiteCopy
from novacron.vm.site_copies.usage import Usage
from novacron.vm.storage import files
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.shared_directory import SITE_COPIES

_NAME: Final = re.compile(r"[0-9A-Za-z_][0-9A-Za-z_.-]{0,127}")


class CopyStore:
    """Keep one for each pool: it has the locks of its copies. One node at a time uses a copy."""

    def __init__(self, pools: Pools, pool_name: str) -> None:
        pool = pools.get(pool_name)
        if not pool.capabilities.on_file_system:
            raise VmInvalidError(
                f"cannot keep copies from another site in pool {pool.name}",
                why=f"it is a pool in {pool.product}",
                remedy="keep them in a directory pool; a promoted VM can still go to this pool",
            )
        self._pools = pools
        self._pool = pool
        self._usages: dict[str, Usage] = {}
        self._scopes: dict[Path, Scope] = {}
        self._copies: WeakValueDictionary[Path, SiteCopy] = WeakValueDictionary()
        self._connections = Connections()
        self._histories = Histories(self._connections)

    def _directory(self, pairing: str) -> Path:
        return self._pool.path_of(SITE_COPIES) / _checked(pairing)

    def _usage(self, pairing: str) -> Usage:
        return self._usages.setdefault(pairing, Usage(self._directory(pairing)))

    def copy(self, pairing: str, project: str, vm_id: str) -> SiteCopy:
        """Return a copy, which need not exist. It shares blocks within *pairing* and *project*."""
        directory = self._directory(pairing) / _checked(f"project-{project}")
        if not re.fullmatch(r"[0-9a-f-]{36}", vm_id):
            raise _name_error(vm_id)
        if directory not in self._scopes:
            index = BlockIndex(directory, self._pool.node, self._connections)
            self._scopes[directory] = Scope(
                self._pools, self._pool.name, self._usage(pairing), index, self._histories
            )
        if (found := self._copies.get(directory / vm_id)) is None:
            found = self._copies[directory / vm_id] = SiteCopy(self._scopes[directory], vm_id)
        return found

    async def used_bytes(self, pairing: str) -> int:
        with files.translate_pool_os_errors(self._pool):
            return await trio.to_thread.run_sync(self._usage(pairing).total_bytes)

    async def delete(self, copy: SiteCopy) -> None:
        """Delete a copy with all its rounds. VMs that were made from it keep their disks."""
        await self._pools.require_present([self._pool.name])
        async with copy.unused():
            # What a crash leaves there is deleted when the node starts.
            doomed = self._pool.new_temp_path()
            await copy.run(partial(copy.history.close, doomed))
            await files.remove_directory_tree(doomed)
            await copy.run(partial(copy.scope.block_index.forget, copy.vm_id))
        await copy.used_bytes()

    async def aclose(self) -> None:
        """Close the files for good: a later use of a copy raises VmError."""
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self._connections.close)


def _checked(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise _name_error(name)
    return name


def _name_error(name: str) -> VmInvalidError:
    return VmInvalidError("cannot keep a copy", why=f"{name[:60]!r} is not a valid id or name")
