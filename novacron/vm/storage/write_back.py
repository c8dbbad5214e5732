"""Keeps the host's page cache of disks clean, so that a flush by QEMU has little to wait for.

QEMU flushes when it pauses a guest, and holds back a qcow2 file's requests during most of a flush.
A sync by the node holds back nothing. Errors are left to QEMU, whose descriptor reports them too.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

import trio

from novacron.vm.spec import Disk
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pool import sync
from novacron.vm.storage.pools import Pools

INTERVAL_SECONDS = 0.05


class WriteBack:
    def __init__(self, pools: Pools, disks: Iterable[Disk]) -> None:
        self._modified_ns = {
            Path(path): 0
            for disk in disks
            for path in driver_for(pools, disk.pool).volume_file_paths(disk.file)
        }

    async def keep_up(self) -> None:
        """Sync the files whenever they have changed, until this is cancelled."""
        if not self._modified_ns:
            return
        cancelled = threading.Event()

        # A turn of the event loop for each check would cost ten times as much as the check.
        def sync_until_cancelled() -> None:
            while not cancelled.wait(INTERVAL_SECONDS):
                self._sync_changed_files()

        try:
            # The thread lasts as long as the migration, so it takes none of the shared ones.
            await trio.to_thread.run_sync(
                sync_until_cancelled, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1)
            )
        finally:
            cancelled.set()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Sync the files, and keep doing so during the block."""
        await trio.to_thread.run_sync(self._sync_changed_files, abandon_on_cancel=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.keep_up)
            yield
            nursery.cancel_scope.cancel()

    def _sync_changed_files(self) -> None:
        for path, before_ns in self._modified_ns.items():
            with contextlib.suppress(OSError):
                if (modified_ns := os.stat(path).st_mtime_ns) != before_ns:
                    self._modified_ns[path] = modified_ns
                    sync(path)
