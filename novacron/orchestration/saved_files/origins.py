"""Where saved disks are: in a backup, a snapshot or the copy of another site's VM."""

from __future__ import annotations

import contextlib
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.backups.library import BackupLibrary, byte_progress
from novacron.orchestration.backups.sources import BackupSources
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.host import Host
from novacron.orchestration.saved_files import disk_exports
from novacron.orchestration.sites.copies.records import COPIES, Copy
from novacron.orchestration.vms.shared_volumes import SharedVolumes
from novacron.parsing.project_names import name_beside
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.archive.members import disk_member_name
from novacron.vm.backups.disk_server import DiskServer
from novacron.vm.backups.index import Backup, Index
from novacron.vm.backups.reader import BackupReader
from novacron.vm.backups.repository import Repository
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmConflictError
from novacron.vm.site_copies.copy import SiteCopy
from novacron.vm.site_copies.manifest import StoredRound
from novacron.vm.spec import Snapshot, Vm
from novacron.vm.storage import backup_chains
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.nbd import DiskReader

if TYPE_CHECKING:
    from novacron import responses

_NO_DISKS: Final[responses.SavedDisks] = {
    "target": None,
    "source": None,
    "vm": None,
    "snapshot": None,
    "site_copy": None,
    "site": None,
    "at": None,
}


class SavedDisk(Record):
    name: str
    size_bytes: int
    blockdevs: Sequence[dict[str, Any]]
    """QEMU's read-only nodes, of which the last has the disk's content."""


class Place(Record):
    """What an origin may use while it is open."""

    id: VmId
    directory: Path  # the working directory of the reader's QEMU
    nursery: trio.Nursery
    fail: Callable[[NovaCronError], None]
    """Ends the reader and its requests with this error."""


class Origin(ABC):
    """Disks that never change. *title* completes "cannot read files from"."""

    def __init__(
        self, title: str, vm_name: str, created_at: float, disks: responses.SavedDisks
    ) -> None:
        self.title = title
        self.vm_name = vm_name
        self.created_at = created_at
        self.disks = disks

    @property
    def what(self) -> str:
        return f"cannot read files from {self.title}"

    @abstractmethod
    def open(self, place: Place) -> contextlib.AbstractAsyncContextManager[list[SavedDisk]]:
        """Serve the disks on sockets in the directory of *place*. Raises NovaCronError."""

    @abstractmethod
    def check(self) -> None:
        """Raise NovaCronError if the disks are known not to be readable any more."""

    async def confirm(self) -> None:
        """Raise NovaCronError unless all that has been read so far is what was saved."""
        self.check()


class BackupOrigin(Origin):
    def __init__(
        self,
        library: BackupLibrary,
        sources: BackupSources,
        repository: Repository,
        index: Index,
        listed: Backup,
    ) -> None:
        """*listed* is the backup as its target has it, before :meth:`Owners.attributed`."""
        self._library, self._sources = library, sources
        self._repository, self._index, self._listed = repository, index, listed
        self._server: DiskServer | None = None
        name = self.backup.vm_name
        # With its project, which a member of several would otherwise have to choose.
        pinned = _NO_DISKS.copy()
        pinned.update({"target": repository.name, "source": name_beside(name, listed.id)})
        super().__init__(f"backup {listed.id[:8]} of {name}", name, listed.created_at, pinned)

    @property
    def backup(self) -> Backup:
        """The backup under the name that says which project has it at this moment."""
        return self._library.owners().attributed(self._listed)

    @contextlib.asynccontextmanager
    async def open(self, place: Place) -> AsyncIterator[list[SavedDisk]]:
        reader = await BackupReader.open(
            self._repository, self._index, self.backup, byte_progress(None)
        )
        chains = {disk.name: reader.chain(disk) for disk in writable_disks(reader.manifest.vm)}
        if not chains:
            yield []
            return
        try:
            server = self._server = await self._sources.serve(
                place.id, self.vm_name, [*chains.values()], reader.manifest_snapshot
            )
            yield [
                SavedDisk(
                    name,
                    server.disk_bytes(chain),
                    backup_chains.blockdevs(chain, backup_chains.ATTACH_SOCKET, f"saved-{number}"),
                )
                for number, (name, chain) in enumerate(chains.items())
            ]
        finally:
            self._server = None
            with trio.CancelScope(shield=True):
                await self._sources.release(place.id)

    def check(self) -> None:
        if (server := self._server) is None:
            return
        if server.problem or not server.is_running:
            raise server.error(self._repository.name, server.problem or "its server has exited")


class SnapshotOrigin(Origin):
    """It claims nothing, so every task on the VM goes ahead, and the reader ends if it must.

    Volumes are merged, moved or deleted only after the VM's record has stopped naming them.
    """

    def __init__(self, host: Host, shared: SharedVolumes, vm: Vm, snapshot: Snapshot) -> None:
        self._inventory, self._pools, self._shared = host.inventory, host.pools, shared
        self._vm, self._snapshot = vm, snapshot
        self._bases: dict[tuple[str, str], tuple[str, ...]] = {}
        self._mapped_pools: set[str] = set()
        pinned = _NO_DISKS.copy()
        pinned.update({"vm": vm.id, "snapshot": snapshot.id})
        title = f"snapshot {snapshot.name} of {vm.name}"
        super().__init__(title, vm.name, snapshot.created_at, pinned)

    @contextlib.asynccontextmanager
    async def open(self, place: Place) -> AsyncIterator[list[SavedDisk]]:
        def end_if_changed(before: Vm | None, after: Vm | None) -> None:
            if before and before.id == self._vm.id and (error := self._change_error(after)):
                place.fail(error)

        backup_chains.check_restored(self._vm, self.what)
        self._inventory.observers.append(end_if_changed)
        try:
            self.check()
            async with contextlib.AsyncExitStack() as stack:
                disks = []
                for name, pool, file in _volumes_of(self._vm, self._snapshot):
                    await self._pools.require_present([pool])
                    driver = driver_for(self._pools, pool)
                    if driver.capabilities.block_devices:
                        self._mapped_pools.add(pool)
                    size_bytes = (await driver.info(file)).size_bytes
                    self._bases[pool, file] = await driver.export_basis(file)
                    export = await stack.enter_async_context(driver.open_export(file))
                    disks.append((name, size_bytes, export))
                yield await _export(place, disks)
        finally:
            self._inventory.observers.remove(end_if_changed)

    def _change_error(self, now: Vm | None) -> VmConflictError | None:
        if now is None:
            why = "the VM has been deleted, or has left this node"
        elif all(one.id != self._snapshot.id for one in now.snapshots):
            why = "the snapshot has been deleted"
        elif not _saved_volumes(self._vm) <= _saved_volumes(now):
            why = "another snapshot has been deleted, or a disk was moved, which changes its files"
        else:
            return None
        return VmConflictError(
            self.what, why=why, remedy=f"see `novacron vm snapshots {self.vm_name}`, and try again"
        )

    def check(self) -> None:
        if error := self._change_error(self._inventory.vms.get(self._vm.id)):
            raise error
        # An open mapping would stay on a LUN's former device, and keep the VM from starting.
        if absence := self._pools.absence_error(self._mapped_pools):
            raise absence

    async def confirm(self) -> None:
        await self._shared.confirm_read(self._vm)
        for (pool, file), basis in self._bases.items():
            if await driver_for(self._pools, pool).export_basis(file) != basis:
                why = f"its disk in pool {pool} was flattened while it was read"
                raise VmConflictError(self.what, why=why, remedy="try again")
        self.check()


def _volumes_of(vm: Vm, snapshot: Snapshot) -> list[tuple[str, str, str]]:
    """Return the name, pool and volume of each of a snapshot's disks."""
    disks = writable_disks(snapshot.hardware or vm)
    return [
        (one.name, one.pool, snapshot.disks[one.id]) for one in disks if one.id in snapshot.disks
    ]


def _saved_volumes(vm: Vm) -> set[tuple[str, ...]]:
    """Those of temporary snapshots are left out: nothing is merged from them into a snapshot."""
    lasting = (one for one in vm.snapshots if not one.temporary)
    return {(one.id, *volume[1:]) for one in lasting for volume in _volumes_of(vm, one)}


class CopyOrigin(Origin):
    def __init__(
        self, cluster: ClusterRecords, copy: Copy, site: str, stored: SiteCopy, round: StoredRound
    ) -> None:
        self._cluster, self._copy, self._stored, self._round = cluster, copy, stored, round
        pinned = _NO_DISKS.copy()
        pinned.update({"site_copy": copy.vm_id, "site": site, "at": round.received_at})
        title = f"the copy of {copy.name} from site {site}"
        super().__init__(title, copy.name, round.received_at, pinned)

    @contextlib.asynccontextmanager
    async def open(self, place: Place) -> AsyncIterator[list[SavedDisk]]:
        async with self._stored.reading(self._round.id) as round:  # It must not expire meanwhile.
            parts = {one.part.member: one for one in round.parts}
            found = {
                one.name: parts[disk_member_name(one)] for one in writable_disks(round.manifest.vm)
            }
            yield await _export(
                place, [(name, one.part.size_bytes, one) for name, one in found.items()]
            )

    def check(self) -> None:
        now = self._cluster.view(COPIES).get(self._copy.key)
        if now is None or now.discarded or now.place != self._copy.place:
            raise VmConflictError(
                self.what, why="the copy has been discarded", remedy="see `novacron site status`"
            )


async def _export(place: Place, disks: Sequence[tuple[str, int, DiskReader]]) -> list[SavedDisk]:
    """Serve each disk, given by its name, size and content, on a socket of its own."""
    saved = []
    for number, (name, size_bytes, content) in enumerate(disks):
        node = f"saved-{number}"
        listener = await disk_exports.listen(place.directory / node)
        place.nursery.start_soon(disk_exports.serve, listener, content, size_bytes, place.fail)
        server = {"type": "unix", "path": node}
        blockdev = {"driver": "nbd", "node-name": node, "read-only": True, "server": server}
        saved.append(SavedDisk(name, size_bytes, [blockdev]))
    return saved
