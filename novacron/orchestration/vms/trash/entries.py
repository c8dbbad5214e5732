"""Entries of the trash, and their records. Pure.

What a VM's task displaces stays among the VM's snapshots, marked as displaced: merges and migrations respect
it, and an older node takes it for a snapshot. Once the VM is gone, its record and directories are a folder.
"""

from __future__ import annotations

import time
from typing import Literal

from novacron.component import JsonObject
from novacron.record import Record
from novacron.vm.devices.registry import writable_disks
from novacron.vm.spec import Disk, Displaced, Snapshot, Stored, Vm

Kind = Literal["state", "disk", "vm", "files"]


class Folder(Stored):
    """Directories in the trash of pools: those of a VM that is gone, or one with orphaned files."""

    id: str
    directories: dict[str, str]
    """By pool."""
    created_at: float
    vm: Vm | None = None
    """Its displaced snapshots are the entries."""
    files: tuple[str, ...] = ()
    """Where each orphaned file was in its pool."""
    displaced: Displaced | None = None
    """Of the orphaned files."""


class Entry(Record):
    id: str
    created_at: float
    displaced: Displaced
    vm: Vm | None
    snapshot: Snapshot | None
    folder: Folder | None

    @property
    def kind(self) -> Kind:
        if self.vm is None:
            return "files"
        return "vm" if self.folder is not None else self.displaced.scope

    @property
    def disks(self) -> list[Disk]:
        return disks_of(self.snapshot) if self.snapshot else []

    @property
    def holder_id(self) -> str:
        """What a task on this entry holds."""
        holder = self.folder or self.vm
        assert holder is not None
        return holder.id

    def summary(self) -> JsonObject:
        """As a task's result names it."""
        return {
            "id": self.id,
            "kind": self.kind,
            "reason": self.displaced.reason,
            "vm": self.vm.name if self.vm else None,
            "vm_id": self.vm.id if self.vm else None,
            "disks": [disk.name for disk in self.disks],
            "files": list(self.folder.files) if self.folder else [],
            "created_at": self.created_at,
            "expires_at": self.displaced.expires_at,
        }

    def describe(self) -> str:
        """As the log names it."""
        if self.vm is None:
            assert self.folder is not None
            content = ", ".join(self.folder.files)
        else:
            content = (
                f"disks of {self.vm.name}: {', '.join(one.name for one in self.disks) or 'none'}"
            )
        until = time.strftime("%Y-%m-%d %H:%M", time.localtime(self.displaced.expires_at))
        return f"trash entry {self.id[:8]} ({self.displaced.reason}; {content}; kept until {until})"


def entries_of_vm(vm: Vm, folder: Folder | None = None) -> list[Entry]:
    return [
        Entry(snapshot.id, snapshot.created_at, snapshot.displaced, vm, snapshot, folder)
        for snapshot in vm.snapshots
        if snapshot.displaced is not None
    ]


def entries_of_folder(folder: Folder) -> list[Entry]:
    if folder.vm is not None:
        return entries_of_vm(folder.vm, folder)
    assert folder.displaced is not None
    return [Entry(folder.id, folder.created_at, folder.displaced, None, None, folder)]


def disks_of(snapshot: Snapshot) -> list[Disk]:
    """The disks whose content *snapshot* holds, each with the volume that holds it."""
    disks = snapshot.hardware.disks if snapshot.hardware else ()
    return [
        disk.model_copy(update={"file": snapshot.disks[disk.id]})
        for disk in disks
        if disk.id in snapshot.disks
    ]


def displaced_state(vm: Vm, entry_id: str, displaced: Displaced) -> Snapshot:
    """The record that keeps the disks of *vm* as they are, once nothing writes to them any more."""
    return Snapshot(
        id=entry_id,
        # Only an older node shows this name.
        name=f"trash-{entry_id[:8]}",
        parent=vm.current,
        disks={disk.id: disk.file for disk in writable_disks(vm)},
        hardware=vm.hardware(),
        displaced=displaced,
    )


def displaced_disk(vm: Vm, disk: Disk, entry_id: str, displaced: Displaced) -> Snapshot:
    """The same for one disk."""
    alone = vm.model_copy(update={"disks": (disk,), "current": None})
    return displaced_state(alone, entry_id, displaced.model_copy(update={"scope": "disk"}))


def with_snapshot(vm: Vm, snapshot: Snapshot | None) -> Vm:
    return vm.model_copy(update={"snapshots": (*vm.snapshots, snapshot)}) if snapshot else vm


def without_snapshot(vm: Vm, snapshot_id: str) -> Vm:
    """*vm* without that snapshot, whose children become its parent's."""
    gone = next((one for one in vm.snapshots if one.id == snapshot_id), None)
    if gone is None:
        return vm
    rest = tuple(
        one.model_copy(update={"parent": gone.parent}) if one.parent == snapshot_id else one
        for one in vm.snapshots
        if one.id != snapshot_id
    )
    current = gone.parent if vm.current == snapshot_id else vm.current
    return vm.model_copy(update={"snapshots": rest, "current": current})
