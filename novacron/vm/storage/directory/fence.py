"""What a takeover does in a shared directory."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TypeVar

from novacron.vm.storage import files
from novacron.vm.storage.directory import disk_locks, late_writes, nfs_mounts, takeover_notices
from novacron.vm.storage.host_fence import LockMount
from novacron.vm.storage.pool import Pool, pool_unavailable_error
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import directory_of

Result = TypeVar("Result")


class DirectoryFence:
    """Documented in :class:`novacron.vm.storage.host_fence.HostFence`."""

    def __init__(self, pools: Pools, pool: Pool) -> None:
        self._pools = pools
        self._pool = pool
        self.root = pool.path

    async def _call(self, function: Callable[[], Result]) -> Result:
        with files.translate_pool_os_errors(self._pool):
            return await late_writes.in_own_thread(function)

    async def read_mount(self) -> LockMount:
        return await self._pools.in_thread(self._pool, lambda _: nfs_mounts.read_mount(self.root))

    async def volume_names(self, vm_id: str) -> list[str]:
        directory = directory_of(vm_id)
        paths = await self._call(lambda: sorted(self._pool.path_of(directory).glob("*.qcow2")))
        return [f"{directory}/{path.name}" for path in paths]

    async def notify(self, vm_id: str, generation: int) -> None:
        notice = takeover_notices.notice_path(self.root, vm_id, generation)
        await self._call(partial(takeover_notices.write, notice))

    async def withdraw(self, vm_id: str, generation: int) -> None:
        notice = takeover_notices.notice_path(self.root, vm_id, generation)
        await self._call(partial(takeover_notices.remove_up_to, notice))

    async def is_locked(self, active: Sequence[str], others: Sequence[str]) -> bool:
        def ask() -> bool:
            # An empty mount point, or a mount whose locks are local, would show every lock free.
            if problem := nfs_mounts.read_mount(self.root).problem:
                raise pool_unavailable_error(self._pool.name, f"on this host, {problem}")
            return any(
                disk_locks.is_locked_for_takeover(self.root / name, by_writer=name in others)
                for name in (*active, *others)
            )

        return await self._call(ask)

    async def remove_unfinished(self, vm_id: str) -> None:
        await self._call(partial(late_writes.remove_unfinished, self._pool, vm_id))

    async def replace_files(
        self, vm_id: str, names: Sequence[str], confirm: Callable[[], Awaitable[None]]
    ) -> None:
        async with files.changing(self._pools, self._pool):
            reserved_bytes = self._pools.reserved_bytes
            await late_writes.replace_files(self._pool, vm_id, names, confirm, reserved_bytes)

    async def wait_for_own_writes(self, vm_id: str) -> None:
        directory = self._pool.path_of(directory_of(vm_id))
        await self._call(partial(disk_locks.wait_for_own_writes, directory))
