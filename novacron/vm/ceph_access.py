"""What a VM's QEMU needs before, while and after it has images in Ceph open.

The Ceph client is imported when a pool needs it, to keep the boot of other nodes fast.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from novacron.durable import write_atomically
from novacron.vm.cloud_init.seed import write_seed
from novacron.vm.devices import registry
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.directory.files import remove_directory_tree
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.rbd.names import vm_config_name

if TYPE_CHECKING:
    from novacron.vm.storage.rbd.fencing import RbdWriters
    from novacron.vm.storage.rbd.server import RbdServer

RELEASE_TIMEOUT_SECONDS: Final = 10.0


def _servers(pools: Pools, names: Collection[str]) -> list[RbdServer]:
    return [_server(one) for one in pools.all() if one.server is not None and one.name in names]


def _server(pool: Pool) -> RbdServer:
    from novacron.vm.storage.rbd.server import server_of

    return server_of(pool)


def _writers(server: RbdServer, vm_id: str) -> RbdWriters:
    from novacron.vm.storage.rbd.fencing import RbdWriters

    return RbdWriters(server, vm_id)


def written_pools(vm: Vm) -> set[str]:
    return {vm.pool, *(disk.pool for disk in registry.writable_disks(vm))}


async def fence_other_nodes(pools: Pools, vm: Vm) -> None:
    """Blocklist every QEMU that another node has started for *vm*. Raises VmError."""
    for server in _servers(pools, written_pools(vm)):
        await pools.require_present([server.pool.name])
        await _writers(server, vm.id).fence_other_nodes(vm)


class CephAccess:
    def __init__(self, pools: Pools, grant_access: Callable[[str], Awaitable[None]]) -> None:
        self._pools = pools
        self._grant_access = grant_access

    def is_used_by(self, vm: Vm) -> bool:
        return bool(_servers(self._pools, written_pools(vm)))

    async def prepare_start(self, vm: Vm, images: Mapping[str, Image], *, fence: bool) -> None:
        """Lock out the VM's earlier QEMUs, and provide the files that QEMU reads from this host."""
        pools = self._pools
        if fence and (vm.move is None or vm.move.state != "arriving"):
            await fence_other_nodes(pools, vm)
        for server in _servers(pools, written_pools(vm)):
            await _writers(server, vm.id).release()
        for server in _servers(pools, [vm.pool]):
            await pools.check(server.pool)
            await trio.Path(server.pool.vms / vm.id).mkdir(0o770, exist_ok=True)
            if any(disk.kind == "seed" for disk in vm.disks):
                await write_seed(server.pool, vm)
        opened = [(one.pool, one.file) for one in registry.cdrom_drives(vm) if one.file]
        for pool, name in opened + [(one.pool, one.file) for one in registry.state_files(vm)]:
            if _servers(pools, [pool]):
                await driver_for(pools, pool).prepare(name)
        for image in (images[id] for id in (vm.kernel, vm.initrd) if id):
            if _servers(pools, [image.pool]):
                await pools.local_file(image.pool, image_file(image))

    async def before_open(self, vm: Vm, run_directory: Path, pools: Collection[str]) -> None:
        for server in _servers(self._pools, pools):
            await server.require_not_full()
            config = run_directory / vm_config_name(server.pool.name)
            text = server.client.settings.config_text()
            await trio.to_thread.run_sync(write_atomically, config, text.encode())
            await self._grant_access(str(config))
            await _writers(server, vm.id).note_foreign_clients()

    async def after_open(self, vm: Vm, pools: Collection[str]) -> None:
        """Call this before QEMU writes. Raises VmConflictError if another node has taken the VM."""
        for server in _servers(self._pools, pools):
            await _writers(server, vm.id).register(vm)

    async def after_exit(self, vm_id: str, run_directory: Path) -> None:
        """Whatever this cannot do now, the VM's next start does."""
        for pool in self._pools.all():
            config = trio.Path(run_directory / vm_config_name(pool.name))
            if pool.server is not None and await config.exists():
                await config.unlink()
                await remove_directory_tree(pool.vms / vm_id)
                if not self._pools.absence_error([pool.name]):
                    with trio.move_on_after(RELEASE_TIMEOUT_SECONDS):
                        await _writers(_server(pool), vm_id).release()
        # The key of a pool that was removed meanwhile.
        for config in await trio.Path(run_directory).glob(vm_config_name("*")):
            await config.unlink(missing_ok=True)
