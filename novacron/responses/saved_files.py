"""Responses about the files in backups, snapshots and the copies of another site."""

from typing import Annotated, Literal, TypedDict

SavedFileKind = Literal["file", "folder", "link", "other"]


class SavedDisks(TypedDict):
    """The request fields that mean exactly these disks, also once there are later ones."""

    target: Annotated[str | None, "The backup target's name."]
    source: Annotated[str | None, "The backup's id."]
    vm: Annotated[str | None, "The id of the VM with the snapshot."]
    snapshot: Annotated[str | None, "The snapshot's id."]
    site_copy: Annotated[str | None, "The id of the other site's VM."]
    site: Annotated[str | None, "That site."]
    at: Annotated[float | None, "The time of the copy's round."]


class SavedVolume(TypedDict):
    """A partition, logical volume or whole disk. All its text comes from the guest."""

    name: Annotated[str, "Such as `root.part2` or `vg0:home`."]
    file_system: Annotated[str, "Such as ext4, ntfs, luks or unknown."]
    label: Annotated[str, "The file system's label, or empty."]
    size_bytes: Annotated[int, "The volume's size."]
    problem: Annotated[str | None, "Why it cannot be read; null if it can."]


class SavedVolumeList(TypedDict):
    """The volumes on the disks of a backup, a snapshot or a site's copy."""

    state: Annotated[Literal["starting", "ready"], "While the reader starts, repeat the call."]
    step: Annotated[str, "What the start is waiting for; empty once it is ready."]
    disks: Annotated[SavedDisks, "What later calls should name."]
    vm_name: Annotated[str, "The name of the VM whose disks they are."]
    created_at: Annotated[float, "When they were saved, in seconds since the epoch."]
    node: Annotated[str, "The node that runs the reader."]
    volumes: Annotated[list[SavedVolume], "The volumes; none while the reader starts."]


class SavedFile(TypedDict):
    """An entry of a folder. All its text comes from the guest."""

    name: str
    """`%`, control characters and bytes that are not UTF-8 are written as `%XX`."""
    kind: Annotated[SavedFileKind, "`link` is a symbolic link."]
    size_bytes: Annotated[int, "A file's size, with its holes."]
    modified_at: Annotated[float, "When it was last changed, in seconds since the epoch."]
    mode: Annotated[int, "Its permission bits."]
    link_target: Annotated[str | None, "Where a link points, written like `name`."]
    problem: Annotated[str | None, "Why it cannot be read; null if it can."]


class SavedFolder(TypedDict):
    """A page of a folder's entries."""

    path: Annotated[str, "The folder's path."]
    entries: Annotated[list[SavedFile], "The entries, in the order of their names' bytes."]
    total: Annotated[int, "How many entries the whole folder has."]
    next_cursor: Annotated[str | None, "The `cursor` of the next page; null on the last."]
