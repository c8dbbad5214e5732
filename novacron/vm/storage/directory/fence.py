"""What a takeover does in a shared directory, which cannot lock a former host out by itself."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

from novacron.vm.storage import files
from novacron.vm.storage.directory import disk_locks, late_writes, nfs_mounts, takeover_notices
from novacron.vm.storage.pool import pool_unavailable_error
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import directory_of

Result = TypeVar("Result")


class DirectoryFence:
    """For one VM. Each method waits for as long as the mount hangs, and raises VmError."""

    def __init__(self, pools: Pools, pool: str, vm_id: str) -> None:
        self._pools = pools
        self.pool = pools.get(pool)
        self._vm_id = vm_id

    async def _call(self, function: Callable[[], Result]) -> Result:
        with files.translate_pool_os_errors(self.pool):
            return await late_writes.in_own_thread(function)

    async def volume_names(self) -> list[str]:
        """Opens no file, which would wait for the former host's NFS delegation."""
        directory = directory_of(self._vm_id)
        paths = await self._call(lambda: sorted(self.pool.path_of(directory).glob("*.qcow2")))
        return [f"{directory}/{path.name}" for path in paths]

    async def notify(self, notice: Path) -> None:
        await self._call(partial(takeover_notices.write, notice))

    async def withdraw(self, notice: Path) -> None:
        await self._call(partial(takeover_notices.remove_up_to, notice))

    async def is_locked(self, active: Sequence[str], others: Sequence[str]) -> bool:
        """Return whether anybody has locked an *active* file, or a writer one of the *others*."""

        def ask() -> bool:
            # An empty mount point, or a mount whose locks are local, would show every lock free.
            if problem := nfs_mounts.read_mount(self.pool.path).problem:
                raise pool_unavailable_error(self.pool.name, f"on this host, {problem}")
            return any(
                disk_locks.is_locked_for_takeover(self.pool.path_of(name), by_writer=name in others)
                for name in (*active, *others)
            )

        return await self._call(ask)

    async def remove_unfinished(self) -> None:
        await self._call(partial(late_writes.remove_unfinished, self.pool, self._vm_id))

    async def replace_files(
        self, names: Sequence[str], confirm: Callable[[], Awaitable[None]]
    ) -> None:
        """*confirm* raises VmError if the VM may be another node's by now."""
        async with files.changing(self._pools, self.pool):
            reserved_bytes = self._pools.reserved_bytes
            await late_writes.replace_files(self.pool, self._vm_id, names, confirm, reserved_bytes)

    async def wait_for_own_writes(self) -> None:
        """Wait for what this host has queued for the VM's files. Its QEMU must have exited."""
        directory = self.pool.path_of(directory_of(self._vm_id))
        await self._call(partial(disk_locks.wait_for_own_writes, directory))
