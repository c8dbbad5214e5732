"""A backup's disk, attached read-only to a running VM, which reads it straight from the target."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from novacron.durable import make_directory, write_atomically
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.sources import BackupSources
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.host import Host
from novacron.orchestration.vms.live_copies.copies import RETRY
from novacron.units import VmId
from novacron.vm.live import attached_backup
from novacron.vm.spec import BackupChain, Vm

POLL_INTERVAL_SECONDS: Final = 2.0


class BackupAttachments:
    """*directory* has a file for each VM with a backup, to serve it after a restart of the node.

    Not the VM's run directory: there, its QEMU could ask for the files of any backup.
    """

    def __init__(self, host: Host, library: BackupLibrary, directory: Path) -> None:
        self._power = host.power
        self._hypervisor = host.hypervisor
        self._directory = directory
        self._sources = BackupSources("attach", library, host.hypervisor)
        self._chains: dict[str, BackupChain] = {}
        self.controller = Controller(
            "serve attached backups",
            self._reconcile,
            keys=lambda: {*self._chains, *self._sources.vm_ids()},
            watches=[self._sources.watch],
            workers=UNLIMITED,
            retry=RETRY,
        )

    async def open(self) -> None:
        self._chains = await trio.to_thread.run_sync(self._load)

    def _load(self) -> dict[str, BackupChain]:
        found = {}
        for path in self._directory.glob("*.json"):
            try:
                found[path.stem] = BackupChain.model_validate_json(path.read_bytes())
            except ValueError:  # after a power cut, which has also ended the attachment
                path.unlink()
        return found

    def _save(self, id: str, chain: BackupChain) -> None:
        make_directory(self._directory)
        write_atomically(self._directory / f"{id}.json", chain.model_dump_json().encode())

    async def attach(self, vm: Vm, chain: BackupChain) -> None:
        """The calling task holds the VM. Raises VmError."""
        guest = self._power.guest_of(vm)
        await attached_backup.check_detached(guest, "cannot attach another backup")
        async with self._sources.locked(vm.id):
            self.controller.enqueue(vm.id)
            await attached_backup.close_disk(guest)  # of an interrupted attempt
            await trio.to_thread.run_sync(self._save, vm.id, chain)
            self._chains[vm.id] = chain
            await self._sources.serve(vm.id, vm.name, [chain])
            await attached_backup.attach(guest, await self._hypervisor.hardware(vm), chain)

    async def detach(self, id: VmId) -> None:
        """The calling task holds the VM. Raises VmConflictError if the guest holds on."""
        if guest := self._power.state(id).running_guest:
            await attached_backup.detach(guest)
        async with self._sources.locked(id):
            await self._end(id)

    async def _reconcile(self, id: VmId) -> float | None:
        async with self._sources.locked(id):
            chain, guest = self._chains.get(id), self._power.state(id).running_guest
            if chain is None or guest is None or not await attached_backup.is_attached(guest):
                await self._end(id)
                return None
            await self._sources.serve(id, guest.name, [chain])
        return POLL_INTERVAL_SECONDS

    async def _end(self, id: VmId) -> None:
        await self._sources.release(id)
        await trio.Path(self._directory / f"{id}.json").unlink(missing_ok=True)
        self._chains.pop(id, None)
