"""Trash entries and their stored records; no I/O.

An entry of an existing VM is a snapshot marked as displaced: merges and migrations preserve it, and
an older node sees a normal snapshot. A deleted VM's record and directories become a folder.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated, Final

from novacron.files.stored import OMITTED_IF_EMPTY, Stored
from novacron.orchestration.host.inventory import images_of
from novacron.record import Record
from novacron.vm.devices.firmware import firmware_of
from novacron.vm.devices.registry import writable_disks
from novacron.vm.spec import Disk, Displaced, Hardware, Snapshot, Vm

if TYPE_CHECKING:
    from novacron import responses

DELETED: Final = "disk-remove"
"""The stored reason for all disks of a deleted VM. An older node could not read a new word."""


class Folder(Stored):
    """Trashed directories in storage pools: those of a deleted VM, or one of orphaned files."""

    id: str
    directories: dict[str, str]
    """By pool."""
    created_at: float
    vm: Vm | None = None
    """Its displaced snapshots are the entries."""
    files: tuple[str, ...] = ()
    """The original path of each orphaned file in its pool."""
    displaced: Displaced | None = None
    """Set only for orphaned files."""
    deleted_by: Annotated[str, OMITTED_IF_EMPTY] = ""
    """Who deleted the VM. Its task says so too, but may be forgotten before the entry expires."""


class TrashEntry(Record):
    id: str
    created_at: float
    displaced: Displaced
    vm: Vm | None
    snapshot: Snapshot | None
    folder: Folder | None

    @property
    def kind(self) -> responses.TrashKind:
        """What the entry holds: an earlier VM state, disk or firmware, a deleted VM or files."""
        if self.vm is None:
            return "files"
        if self.snapshot is not None and self.snapshot.holds_only_firmware():
            return "firmware"
        return "vm" if self.folder is not None else self.displaced.scope

    @property
    def reason(self) -> responses.TrashReason:
        if self.kind == "firmware":
            return "firmware-change"
        if self.is_root_disk and self.displaced.reason == DELETED:
            return "rebuild"
        is_deleted = (self.displaced.reason, self.displaced.scope) == (DELETED, "state")
        return "delete" if is_deleted else self.displaced.reason

    @property
    def deleted_by(self) -> str | None:
        """Who deleted the VM, if this entry is what the deletion has left."""
        return (self.folder.deleted_by or None) if self.folder and self.reason == "delete" else None

    @property
    def is_root_disk(self) -> bool:
        """Whether it holds a root disk that another has replaced."""
        return self.snapshot is not None and self.snapshot.provisioning is not None

    @property
    def vm_name(self) -> str | None:
        return self.vm.name if self.vm else None

    @property
    def disks(self) -> list[Disk]:
        return disks_of(self.snapshot) if self.snapshot else []

    @property
    def holder_id(self) -> str:
        """The id of the folder or VM that a task on this entry must hold."""
        holder = self.folder or self.vm
        assert holder is not None
        return holder.id

    def held_images(self) -> list[str]:
        """Return the ids of the images that its VM would not need without its trash entries."""
        if self.vm is None:
            return []
        if self.folder is not None:  # A deleted VM's record stays until its last entry is purged.
            return sorted(filter(None, images_of(self.vm)))
        with_entry = self.vm.model_copy(update={"snapshots": (self.snapshot,)})
        without_trash = self.vm.model_copy(update={"snapshots": self.vm.visible_snapshots()})
        return sorted(filter(None, images_of(with_entry) - images_of(without_trash)))

    def summary(self) -> responses.TrashSummary:
        """Return the entry as it appears in a task result."""
        return {
            "id": self.id,
            "kind": self.kind,
            "reason": self.reason,
            "vm": self.vm_name,
            "vm_id": self.vm.id if self.vm else None,
            "disks": [disk.name for disk in self.disks],
            "files": list(self.folder.files) if self.folder else [],
            "created_at": self.created_at,
            "expires_at": self.displaced.expires_at,
        }

    def describe(self) -> str:
        """Return a one-line description of the entry for the log."""
        if self.vm is None:
            assert self.folder is not None
            content = ", ".join(self.folder.files)
        elif self.kind == "firmware":
            content = f"firmware of {self.vm.name}"
        else:
            content = (
                f"disks of {self.vm.name}: {', '.join(one.name for one in self.disks) or 'none'}"
            )
        until = time.strftime("%Y-%m-%d %H:%M", time.localtime(self.displaced.expires_at))
        return f"trash entry {self.id[:8]} ({self.reason}; {content}; kept until {until})"


def trash_entries_of_vm(vm: Vm, folder: Folder | None = None) -> list[TrashEntry]:
    return [
        TrashEntry(snapshot.id, snapshot.created_at, snapshot.displaced, vm, snapshot, folder)
        for snapshot in vm.snapshots
        if snapshot.displaced is not None
    ]


def trash_entries_of_folder(folder: Folder) -> list[TrashEntry]:
    if folder.vm is not None:
        # An earlier firmware is of no use by itself. It returns or expires with the VM's disks.
        return [one for one in trash_entries_of_vm(folder.vm, folder) if one.kind != "firmware"]
    assert folder.displaced is not None
    return [TrashEntry(folder.id, folder.created_at, folder.displaced, None, None, folder)]


def disks_of(snapshot: Snapshot) -> list[Disk]:
    """Return the disks saved in *snapshot*, each pointing to its snapshot volume."""
    disks = snapshot.hardware.disks if snapshot.hardware else ()
    return [
        disk.model_copy(update={"file": snapshot.disks[disk.id]})
        for disk in disks
        if disk.id in snapshot.disks
    ]


def displaced_state(vm: Vm, entry_id: str, displaced: Displaced) -> Snapshot:
    """Build the trash entry that preserves the current disks of *vm* once writes have stopped."""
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
    """Build the trash entry that preserves one disk of *vm*."""
    alone = vm.model_copy(update={"disks": (disk,), "current": None})
    return displaced_state(alone, entry_id, displaced.model_copy(update={"scope": "disk"}))


def displaced_firmware(vm: Vm, entry_id: str, displaced: Displaced) -> Snapshot:
    """Build the trash entry that preserves the firmware settings of *vm*, and nothing else."""
    hardware = Hardware(memory_bytes=vm.memory_bytes, **firmware_of(vm))
    alone = vm.with_hardware(hardware).model_copy(update={"current": None})
    marker = displaced.model_copy(update={"reason": "restore", "scope": "disk"})
    return displaced_state(alone, entry_id, marker)


def with_snapshot_added(vm: Vm, snapshot: Snapshot | None) -> Vm:
    return vm.model_copy(update={"snapshots": (*vm.snapshots, snapshot)}) if snapshot else vm


def without_snapshot(vm: Vm, snapshot_id: str) -> Vm:
    """Return *vm* without the snapshot, whose children are reattached to its parent."""
    removed = next((one for one in vm.snapshots if one.id == snapshot_id), None)
    if removed is None:
        return vm
    rest = tuple(
        one.model_copy(update={"parent": removed.parent}) if one.parent == snapshot_id else one
        for one in vm.snapshots
        if one.id != snapshot_id
    )
    current = removed.parent if vm.current == snapshot_id else vm.current
    return vm.model_copy(update={"snapshots": rest, "current": current})
