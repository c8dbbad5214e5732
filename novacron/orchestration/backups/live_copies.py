"""The copies of live restores, whose origin is a backup."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.observe import Gauge
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.sources import BackupSources
from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.vms.live_copies.copies import LiveCopies
from novacron.units import VmId
from novacron.vm.backups.disk_server import DiskServer
from novacron.vm.errors import VmError
from novacron.vm.spec import BackupChain, Vm
from novacron.vm.storage.backup_chains import restored_chains

_waiting = Gauge(
    "novacron_backup_live_restore_waiting",
    "1 while the copy of a live restore is stalled, and the VM still depends on its backup.",
    ("vm",),
)


class RestoreCopies(LiveCopies):
    noun = "live restore"
    waiting = _waiting

    def __init__(self, host: Host, library: BackupLibrary, fence: Fence) -> None:
        self._library = library
        self._sources = BackupSources("restore", library, host.hypervisor)
        super().__init__(host, fence, self._sources.watch)

    async def expect(self, id: VmId, target: str) -> None:
        """Launch the server of the VM that the calling task is about to create. Raises VmError."""
        async with self._locked(id):
            self._without_copier.add(id)
            self.controller.enqueue(id)
            await self._sources.launch(id, target)

    async def begin(
        self, id: VmId, vm_name: str, chains: Sequence[BackupChain], manifest: str
    ) -> DiskServer:
        """Hold and serve a backup for the VM that was expected."""
        async with self._locked(id):
            await self._library.holds.take("restore", id, vm_name, chains)
            return await self._sources.serve(id, vm_name, chains, manifest)

    def _is_own(self, vm: Vm) -> bool:
        return bool(restored_chains(vm))

    def _served_vm_ids(self) -> set[VmId]:
        return self._sources.vm_ids()

    async def _serve(self, vm: Vm) -> None:
        await self._sources.serve(vm.id, vm.name, restored_chains(vm))

    def _origin_error(self, vm: Vm) -> VmError | None:
        server = self._sources.server(vm.id)
        problem = server.problem
        return server.error(restored_chains(vm)[0].target, problem) if problem else None

    async def _release(self, id: VmId) -> None:
        await self._sources.release(id)
