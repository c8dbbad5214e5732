"""What a repository holds, read from the tags of its restic snapshots. Pure.

Each file is one restic snapshot. A backup exists once its manifest does, whose tags name every file
that it needs, also those of earlier backups. So deleting one backup never breaks another.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Final

from novacron.record import Record
from novacron.units import VmId
from novacron.vm.spec import Disk

TAG: Final = "novacron"
MANIFEST_TAG: Final = "manifest"
UNFINISHED_SECONDS: Final = 7 * 86400
"""How long files without a manifest are taken for a backup that is still running."""
MAX_CLOCK_SKEW_SECONDS: Final = 600


class Backup(Record):
    id: str
    vm_id: VmId
    vm_name: str
    created_at: float
    files: Mapping[str, int]  # the size of each, by name
    schedule: str = ""
    due_at: float = 0.0  # the schedule's time that it was made for
    frozen: bool = False
    stored_bytes: int = 0  # what it added to the repository
    cluster: str = ""  # the id of the cluster that made it; empty for earlier releases
    namesake: bool = False
    """Whether another VM has its name in this cluster. Not stored: set where a backup is chosen."""
    by_members: bool = False
    """Whether its schedule was one of a project's members. The name may pass to another schedule."""
    project_id: str = ""  # of the project that made it; empty for default and earlier releases
    is_unowned: bool = False
    """Whether it is only the administrators'. Not stored: set where a target is listed."""

    @property
    def manifest_file(self) -> str:
        return f"{self.id}.json"

    @property
    def incremental(self) -> bool:
        return any(name.endswith(".qcow2") and self.id not in name for name in self.files)

    def chain(self, disk: Disk) -> dict[str, int]:
        """Return the files of a disk: the full copy, then its increments."""
        names = sorted(name for name in self.files if name.startswith(_disk_prefix(disk)))
        return {name: self.files[name] for name in names}

    def disk_file(self, disk: Disk, depth: int) -> str:
        return f"{_disk_prefix(disk)}{depth:03}.{self.id}.qcow2"

    def file_tags(self) -> list[str]:
        identity = f"backup={self.id}", f"vm={self.vm_name}", f"vm-id={self.vm_id}"
        return [TAG, *identity, f"at={self.created_at:.3f}"]

    def manifest_tags(self) -> list[str]:
        tags = [*self.file_tags(), MANIFEST_TAG, f"stored={self.stored_bytes}"]
        tags += [f"schedule={self.schedule}", f"due={self.due_at:.0f}"] if self.schedule else []
        tags += ["by-members"] if self.by_members else []
        tags += ["frozen"] if self.frozen else []
        tags += [f"cluster={self.cluster}"] if self.cluster else []
        tags += [f"project-id={self.project_id}"] if self.project_id else []
        return tags + [f"file={name}:{size}" for name, size in self.files.items()]


def plausible(backups: Iterable[Backup], now: float) -> list[Backup]:
    """Leave out backups from a clock that was far ahead, which would pass for the newest."""
    return [one for one in backups if one.created_at < now + MAX_CLOCK_SKEW_SECONDS]


def _disk_prefix(disk: Disk) -> str:
    # An imported VM may have any text as an id.
    return f"{disk.name}.{''.join(filter(str.isalnum, disk.id))[:8]}."


class StoredFile(Record):
    snapshot: str  # restic's id
    name: str
    vm_id: VmId
    created_at: float  # of the backup that stored it


class Index:
    """Parses the output of ``restic snapshots --json``. Raises ValueError."""

    def __init__(self, listing: bytes) -> None:
        self.files: list[StoredFile] = []
        self.unreadable: list[str] = []
        backups = {}
        for snapshot in json.loads(listing) or ():
            try:
                backup = _from_tags(snapshot["tags"])
                name = snapshot["paths"][0].removeprefix("/")
            except (LookupError, ValueError):
                self.unreadable.append(f"snapshot {snapshot['id'][:8]} has unexpected tags")
                continue
            self.files.append(StoredFile(snapshot["id"], name, backup.vm_id, backup.created_at))
            if name == backup.manifest_file:
                backups[backup.id] = backup
        self.backups = sorted(backups.values(), key=lambda one: one.created_at)
        self.snapshots = {file.name: file.snapshot for file in self.files}

    def doubts(self) -> list[str]:
        """Return what a user must know who relies on this being all backups."""
        return [
            f"the target is damaged, so a later backup may be missing: {one}; see docs/runbook/backup-target.md#the-target-is-damaged"
            for one in self.unreadable[:1]
        ]

    def missing_files(self, backup: Backup) -> list[str]:
        return [one for one in (backup.manifest_file, *backup.files) if one not in self.snapshots]

    def garbage(self, deleted: Iterable[Backup], now: float) -> list[StoredFile]:
        """Return the files that no backup needs, nor one that may be running."""
        needed = {name for one in self.backups for name in (one.manifest_file, *one.files)}
        known = sorted(plausible([*self.backups, *deleted], now), key=lambda one: one.created_at)
        newest = {one.vm_id: one.created_at for one in known}
        return [
            file
            for file in self.files
            if file.name not in needed
            and file.created_at <= max(newest.get(file.vm_id, 0), now - UNFINISHED_SECONDS)
        ]


def _from_tags(tags: Iterable[str]) -> Backup:
    pairs = [tag.partition("=")[::2] for tag in tags]
    values = dict(pairs)
    files = (value.rpartition(":") for key, value in pairs if key == "file")
    return Backup(
        id=values["backup"],
        vm_id=VmId(values["vm-id"]),
        vm_name=values["vm"],
        created_at=float(values["at"]),
        files={name: int(size) for name, _, size in files},
        schedule=values.get("schedule", ""),
        due_at=float(values.get("due", 0)),
        frozen="frozen" in values,
        by_members="by-members" in values,
        stored_bytes=int(values.get("stored", 0)),
        cluster=values.get("cluster", ""),
        project_id=values.get("project-id", ""),
    )
