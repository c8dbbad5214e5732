"""Serves a live restore's backup while the host shuts down, after the node has stopped.

A guest reads programs to shut down that it has not read before, and even a write may need the rest
of its block. Without the backup it would be powered off with its caches unwritten.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio

from novacron.data_directory import DataDirectory
from novacron.orchestration.backups.records import TARGETS
from novacron.orchestration.backups.sources import kept_locations
from novacron.orchestration.vms.live_copies.saved_records import open_secret, saved_record
from novacron.security.keys.keyring import Keyring
from novacron.vm.backups.disk_server import DiskServer
from novacron.vm.backups.location import Location
from novacron.vm.errors import VmNotFoundError
from novacron.vm.spec import Vm
from novacron.vm.storage.backup_chains import RESTORE_SOCKET, restored_chains


async def serve_backup(
    open_keyring: Callable[[], Keyring], data: DataDirectory, vm: Vm, run_directory: Path
) -> None:
    """Serve the disks that *vm* has not copied yet, until cancelled. Raises NovaCronError."""
    chains = restored_chains(vm)
    if (location := kept_locations.find(vm.id)) is None:
        target = chains[0].target
        location = await trio.to_thread.run_sync(_saved_location, open_keyring, data, target)
    server = DiskServer(run_directory / RESTORE_SOCKET)
    try:
        await server.start(location, chains)
        await trio.sleep_forever()
    finally:
        await server.stop()


def _saved_location(
    open_keyring: Callable[[], Keyring], data: DataDirectory, target: str
) -> Location:
    if (stored := saved_record(data, TARGETS.prefix + target)) is None:
        raise VmNotFoundError(
            f"this node has no record of backup target {target}", missing="backup_target"
        )
    return TARGETS.decode(stored).whole_location(partial(open_secret, open_keyring, data))
