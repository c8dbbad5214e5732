"""Keeps a backup readable for a VM's QEMU: held in the cluster, and served by a process."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from novacron.orchestration.backups.holds import HOLDS, Use
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.vms.live_copies.kept_secrets import KeptSecrets
from novacron.orchestration.vms.live_copies.locks import VmLocks
from novacron.units import VmId
from novacron.vm.backups.disk_server import DiskServer
from novacron.vm.backups.location import Location
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.spec import BackupChain
from novacron.vm.storage.backup_chains import ATTACH_SOCKET, RESTORE_SOCKET

_SOCKETS: Final = {"restore": RESTORE_SOCKET, "attach": ATTACH_SOCKET, "browse": ATTACH_SOCKET}

kept_locations: Final = KeptSecrets("restore-", Location, "a live restore's target")


class BackupSources:
    """The sources of one *use*, by VM id. Whoever serves or releases one holds :meth:`locked`."""

    def __init__(self, use: Use, library: BackupLibrary, hypervisor: Hypervisor) -> None:
        self._use = use
        self._library = library
        self._hypervisor = hypervisor
        self._servers: dict[VmId, DiskServer] = {}
        self.locked = VmLocks().locked

    def vm_ids(self) -> set[VmId]:
        """Return the VMs that have something to release."""
        kept = kept_locations.vm_ids() if self._use == "restore" else ()
        return {*self._servers, *kept, *map(VmId, self._library.holds.own_vm_ids(self._use))}

    def server(self, id: VmId) -> DiskServer:
        if id not in self._servers:
            self._servers[id] = DiskServer(self._hypervisor.directory(id) / _SOCKETS[self._use])
        return self._servers[id]

    async def launch(self, id: VmId, target: str) -> None:
        """Start the VM's server before its files are known. Raises VmError."""
        location = self._library.location(await self._library.find_target(target))
        await self.server(id).launch(location, target)

    async def serve(
        self, id: VmId, vm_name: str, chains: Sequence[BackupChain], manifest: str = ""
    ) -> DiskServer:
        """Start the VM's server unless it runs with the target's present keys. Raises VmError."""
        server = self.server(id)
        self._library.holds.keep(self._use, id, vm_name, chains)
        location = self._library.location(await self._library.find_target(chains[0].target))
        if self._use == "restore":
            kept_locations.keep(id, location)
        if not server.serves(location, chains):
            await server.start(location, chains, manifest)
        return server

    async def release(self, id: VmId) -> None:
        if (server := self._servers.pop(id, None)) is not None:
            await server.close()
        if self._use == "restore":
            kept_locations.forget(id)
        self._library.holds.release(self._use, id)

    async def watch(self, controller: Controller) -> None:
        """Have *controller* list the VMs when the holds are loaded, and end the servers with it."""
        try:
            await self._library.cluster.watch(HOLDS, lambda key: ())(controller)
        finally:
            for server in list(self._servers.values()):
                await server.stop()
