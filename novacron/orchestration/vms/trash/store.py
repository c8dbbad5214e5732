"""This node's trash records, and moving deleted VMs and orphaned files to the trash."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

import trio

from novacron.database.host_records import Put, Remove
from novacron.errors import NovaCronError
from novacron.files.stored import new_id
from novacron.orchestration.host import Host
from novacron.orchestration.host.inventory import images_of
from novacron.orchestration.vms.trash.entries import (
    Folder,
    TrashEntry,
    disks_of,
    displaced_state,
    trash_entries_of_folder,
    trash_entries_of_vm,
    with_snapshot_added,
    without_snapshot,
)
from novacron.orchestration.vms.trash.salvage import salvage
from novacron.pacing import clock
from novacron.parsing.project_names import SEPARATOR, short_name
from novacron.tasks.references import find, is_within
from novacron.tasks.stored_records import UnreadableRecord, load_records
from novacron.units import VmId
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmNotFoundError
from novacron.vm.spec import Disk, Displaced, DisplacedBy, Image, Vm
from novacron.vm.storage import trash, volumes
from novacron.vm.storage.drivers import driver_for, trash_of
from novacron.vm.storage.pool import Pool

log = logging.getLogger("novacron.trash")

FOLDER_RECORD: Final = "trash"
SAME_MOVE_SECONDS: Final = 60.0
"""Directories of one VM in several pools belong together if they were moved within this time."""


class TrashStore:
    def __init__(self, host: Host, retention_seconds: float) -> None:
        self._records = host.records
        self._inventory = host.inventory
        self._pools = host.pools
        self.retention_seconds = retention_seconds
        self._folders: dict[str, Folder] = {}
        self.unreadable: list[UnreadableRecord] = []
        """The directories and images that these records mention are never deleted."""
        self._moving = trio.Lock()
        self.on_change: list[Callable[[str], None]] = []
        """Called with the id of each folder that is saved or removed."""
        self._holders: dict[VmId, Vm] = {}
        """The VMs that have trash entries."""
        for vm in host.inventory.vms.values():
            self._note_holder(None, vm)
        host.inventory.observers.append(self._note_holder)

    def _note_holder(self, before: Vm | None, after: Vm | None) -> None:
        if after is not None and any(one.displaced for one in after.snapshots):
            self._holders[after.id] = after
        elif before is not None:
            self._holders.pop(before.id, None)

    async def open(self) -> None:
        """Load the records of the trashed directories from the database."""
        folders, self.unreadable = await load_records(
            self._records, FOLDER_RECORD, Folder, "trash entry"
        )
        self._folders.update((folder.id, folder) for folder in folders)

    @property
    def folders(self) -> Mapping[str, Folder]:
        """The trashed directories of deleted VMs and orphaned files, by id."""
        return self._folders

    def entries(self) -> list[TrashEntry]:
        """Return all trash entries, oldest first."""
        found = [one for vm in self._holders.values() for one in trash_entries_of_vm(vm)]
        found += [
            one for folder in self._folders.values() for one in trash_entries_of_folder(folder)
        ]
        # Until a trashed VM's record is dropped, both it and the folder list the same entries.
        unique = {entry.id: entry for entry in reversed(found)}
        return sorted(unique.values(), key=lambda entry: entry.created_at)

    def find(self, reference: str) -> TrashEntry:
        """Look up a trash entry by id or id prefix. Raises VmNotFoundError, VmInvalidError."""
        known = {entry.id: entry for entry in self.entries()}
        if SEPARATOR in reference:
            known = {
                id: one
                for id, one in known.items()
                if is_within(reference, one.vm.name if one.vm else "")
            }
        return find(
            short_name(reference), known, lambda _: "", "trash entry", "novacron trash list"
        )

    def has_entry(self, reference: str) -> bool:
        try:
            self.find(reference)
        except VmNotFoundError:
            return False
        return True

    def image_users(self, image: Image) -> list[str]:
        return [
            f"trash entry {entry.id[:8]} of {folder.vm.name}"
            for folder in self._folders.values()
            if folder.vm is not None and image.id in images_of(folder.vm)
            for entry in trash_entries_of_folder(folder)
        ] + [f"trash entry {one.name}" for one in self.unreadable if image.id in one.body]

    def count_in(self, pool: str) -> int:
        """Return how many trash entries use space in *pool*."""
        return sum(pool in pools_of_entry(entry) for entry in self.entries())

    async def any_written(self, disks: Iterable[Disk]) -> bool:
        """Return whether the top overlay of any of the closed *disks* holds data."""
        for disk in (one for one in disks if one.pool not in self._pools.given_up):
            overlay = await trash_of(self._pools.get(disk.pool)).read_overlay(disk.file)
            if overlay is not None and overlay.written:
                return True
        return False

    async def has_directories(self, vm: Vm) -> bool:
        """Return whether the directory of *vm* exists in each of its pools."""
        return all(
            [
                await driver_for(self._pools, name).has_vm_directory(vm.id)
                for name in pools_of_vm(vm) - self._pools.given_up
            ]
        )

    async def was_moved_late(self, vm: Vm) -> bool:
        """Return whether a failed move has left files of *vm* in the trash, without a record."""
        for name in pools_of_vm(vm) - self._pools.given_up:
            pool = self._pools.get(name)
            if (
                pool.capabilities.late_moves
                and not await driver_for(self._pools, name).has_vm_directory(vm.id)
                and any(one.vm_id == vm.id for one in await self._find_unrecorded_vms(pool))
            ):
                return True
        return False

    def new_marker(self, reason: DisplacedBy) -> Displaced:
        """Return the reason and expiry time for an entry that goes to the trash now."""
        return Displaced(reason=reason, expires_at=clock.wall() + self.retention_seconds)

    async def add_vm(self, vm: Vm, reason: DisplacedBy, deleted_by: str = "") -> list[TrashEntry]:
        """Move the files of the stopped *vm* to the trash; call before dropping its record.

        Needs no free space, and is safe to repeat. Raises VmError if a pool is unavailable.
        """
        state = displaced_state(vm, new_id(), self.new_marker(reason))
        return await self._move_vm_files_to_trash(
            with_snapshot_added(vm, state), pools_of_vm(vm), deleted_by
        )

    async def add_entries_of(self, vm: Vm) -> list[TrashEntry]:
        """Move the trash entries of a VM that is being deleted to a folder that outlives it."""
        rest = vm
        for snapshot in vm.visible_snapshots():
            rest = without_snapshot(rest, snapshot.id)
        entries = await self._move_vm_files_to_trash(
            rest.model_copy(update={"disks": ()}), pools_of_vm(vm)
        )
        for folder in list(self._folders.values()):
            if folder.vm is not None and folder.vm.id == vm.id and not folder.vm.disks:
                await self._delete_unneeded_files(
                    folder, [one.id for one in vm.visible_snapshots()]
                )
        return entries

    async def _move_vm_files_to_trash(
        self, vm: Vm, pool_names: Iterable[str], deleted_by: str = ""
    ) -> list[TrashEntry]:
        pools = await self.require_pools(pool_names)
        folder_id, directories = new_id(), {}
        async with self._moving:
            # Record last: an earlier record could claim the directory of a VM that has returned.
            with trio.CancelScope(shield=True):
                for pool in pools:
                    target = trash.trashed_vm_directory(vm.id, folder_id)
                    if await trash_of(pool).move(volumes.directory_of(vm.id), target):
                        directories[pool.name] = target
                        continue
                    for found in await self._find_unrecorded_vms(pool):
                        if found.vm_id == vm.id and not found.vm_name:
                            directories[pool.name] = found.directory
                if not directories:
                    return []
                folder = Folder(
                    id=folder_id,
                    directories=directories,
                    created_at=clock.wall(),
                    vm=vm,
                    deleted_by=deleted_by,
                )
                entries = await self._save_and_log_folder(folder)
        return entries

    async def add_orphans(self, pool_name: str, paths: Sequence[str]) -> list[TrashEntry]:
        """Move orphaned *paths*, relative to the pool, to the trash. Raises VmError."""
        pool = self._pools.get(pool_name)
        await self._pools.check(pool)
        entries, files = [], []
        async with self._moving:
            for path in paths:
                if (vm_id := trash.vm_of_directory(path)) is None:
                    files.append(path)
                    continue
                target = trash.trashed_vm_directory(vm_id, new_id())
                if await trash_of(pool).move(path, target):
                    entries += await self._add_salvaged_vm(
                        VmId(vm_id), "", {pool.name: target}, "orphan"
                    )
            if files:
                folder_id = new_id()
                directory = trash.trashed_files_directory(folder_id)
                folder = Folder(
                    id=folder_id,
                    directories={pool.name: directory},
                    created_at=clock.wall(),
                    files=tuple(files),
                    displaced=self.new_marker("orphan"),
                )
                entries += await self._save_and_log_folder(folder)
                for file in files:
                    await trash_of(pool).move(file, f"{directory}/{file}")
        return entries

    async def adopt_unrecorded(self, may_be_shared: Callable[[Pool], Awaitable[bool]]) -> None:
        """Create records for trash that an earlier release or a crash left in local pools."""
        own = []
        for pool in self._pools.all():
            can = pool.capabilities
            if not (can.on_file_system or (can.late_moves and not pool.shared)):
                continue
            try:
                if not await self._pools.check_unless_new(pool):
                    continue
            except NovaCronError as exc:
                log.debug("skipping the trash of an unusable pool: %s", exc)
                continue
            # In a shared pool, another node may have the record.
            if (
                not pool.shared
                and await self._find_unrecorded_vms(pool)
                and not await may_be_shared(pool)
            ):
                own.append(pool)
        async with self._moving:
            groups: list[tuple[trash.TrashedVm, dict[str, str]]] = []
            for pool in own:
                twins = await self._pools.twins(pool.name)
                seen = {one.get(twin) for _, one in groups for twin in twins}
                for found in await self._find_unrecorded_vms(pool):
                    if found.directory in seen:
                        continue
                    for first, directories in groups:
                        close = abs(first.moved_at - found.moved_at) < SAME_MOVE_SECONDS
                        if first.vm_id == found.vm_id and close and pool.name not in directories:
                            directories[pool.name] = found.directory
                            break
                    else:
                        groups.append((found, {pool.name: found.directory}))
            for found, directories in groups:
                if found.vm_name:
                    await self._add_salvaged_vm(
                        VmId(found.vm_id), found.vm_name, directories, "fail-over"
                    )
                elif found.vm_id not in self._inventory.vms:
                    # While the VM has a record, the operation that began the move will repeat it.
                    await self._add_salvaged_vm(VmId(found.vm_id), "", directories, "orphan")

    async def _find_unrecorded_vms(self, pool: Pool) -> list[trash.TrashedVm]:
        recorded = {folder.directories.get(pool.name) for folder in self._folders.values()}
        return [
            found
            for found in await trash_of(pool).list_trashed_vms()
            if found.directory not in recorded
            and not await self._is_recorded(pool.name, found.directory)
            and not any(found.directory in record.body for record in self.unreadable)
        ]

    async def _is_recorded(self, pool: str, directory: str, but: str = "") -> bool:
        """Return whether a folder other than *but* has *directory*, under any name of *pool*."""
        names = {
            name
            for folder in self._folders.values()
            for name, recorded in folder.directories.items()
            if recorded == directory and folder.id != but
        }
        return pool in names or bool(await self._pools.twins(pool, names))

    async def _add_salvaged_vm(
        self, vm_id: VmId, name: str, directories: dict[str, str], reason: DisplacedBy
    ) -> list[TrashEntry]:
        """Rebuild a VM's record from its leftover files, and add the VM to the trash."""
        images = list(self._inventory.images.values())
        vm = await salvage(self._pools, images, vm_id, name, directories, self.new_marker(reason))
        folder = Folder(id=new_id(), directories=directories, created_at=clock.wall(), vm=vm)
        return await self._save_and_log_folder(folder)

    async def _save_and_log_folder(self, folder: Folder) -> list[TrashEntry]:
        await self._save_folder_record(folder)
        entries = trash_entries_of_folder(folder)
        for entry in entries:
            log_new_trash_entry(entry)
        return entries

    async def _save_folder_record(self, folder: Folder) -> None:
        with trio.CancelScope(shield=True):
            await self._records.apply(Put(FOLDER_RECORD, folder.id, None, folder.model_dump_json()))
            self._folders[folder.id] = folder
            self._notify_changed(folder.id)

    async def purge(self, folder: Folder, entry_id: str) -> None:
        """Delete an entry of *folder* and the files that no other entry needs. Idempotent."""
        pools = await self.require_pools(folder.directories)
        if folder.vm is not None and any(
            one.id != entry_id for one in trash_entries_of_folder(folder)
        ):
            rest = folder.model_copy(update={"vm": without_snapshot(folder.vm, entry_id)})
            await self._save_folder_record(rest)
            await self._delete_unneeded_files(rest, [entry_id])
            return
        for pool in pools:
            directory = folder.directories[pool.name]
            # Release 3012f1f5 recorded a directory again for each twin of its pool.
            if not await self._is_recorded(pool.name, directory, but=folder.id):
                await trash_of(pool).remove(directory)
        with trio.CancelScope(shield=True):
            await self._records.apply(Remove(FOLDER_RECORD, folder.id))
            self.forget(folder.id)

    def forget(self, folder_id: str) -> None:
        """Drop a folder from memory after its record has been removed."""
        self._folders.pop(folder_id, None)
        self._notify_changed(folder_id)

    def _notify_changed(self, folder_id: str) -> None:
        for callback in self.on_change:
            callback(folder_id)

    async def _delete_unneeded_files(
        self, folder: Folder, snapshots_dropped: Sequence[str]
    ) -> None:
        assert folder.vm is not None
        needed = [disk for snapshot in folder.vm.snapshots for disk in disks_of(snapshot)]
        for name, directory in folder.directories.items():
            if name in self._pools.given_up or await self._is_recorded(name, directory, folder.id):
                continue
            names = {name} | await self._pools.twins(name, (disk.pool for disk in needed))
            files = [disk.file for disk in needed if disk.pool in names]
            await trash_of(self._pools.get(name)).prune(directory, files, snapshots_dropped)

    async def require_pools(self, names: Iterable[str]) -> list[Pool]:
        """Return the named pools, except those given up. Raises VmError if one is unavailable."""
        pools = [self._pools.get(name) for name in sorted(set(names) - self._pools.given_up)]
        for pool in pools:
            await self._pools.check(pool)
        return pools


def pools_of_vm(vm: Vm) -> set[str]:
    disks = writable_disks(vm)
    disks += [disk for snapshot in vm.snapshots for disk in disks_of(snapshot)]
    return {vm.pool, *(disk.pool for disk in disks)}


def pools_of_entry(entry: TrashEntry) -> set[str]:
    """Return the names of the storage pools that hold a trash entry's files."""
    if entry.vm is not None and entry.kind == "firmware":
        return {entry.vm.pool}
    return set(entry.folder.directories) if entry.folder else {disk.pool for disk in entry.disks}


def log_new_trash_entry(entry: TrashEntry) -> None:
    log.warning(
        "created %s; restore it with `novacron trash restore %s`",
        entry.describe(),
        entry.id[:8],
        extra={"vm": entry.vm.name} if entry.vm else {},
    )
