"""Responses of trash operations."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.missing_nodes import MissingNodes

TrashKind = Literal["state", "disk", "firmware", "vm", "files"]
TrashReason = Literal[
    "restore",
    "rollback",
    "disk-remove",
    "fail-over",
    "orphan",
    "firmware-change",
    "delete",
    "rebuild",
]


class TrashEntry(TypedDict):
    """Replaced or removed data that can be restored until it expires."""

    id: Annotated[str, "The trash entry's permanent id."]
    kind: TrashKind
    """state: all disks of a VM. disk: one disk. firmware: a VM's firmware settings and UEFI variables. vm: disks of a VM that is no longer on this node. files: orphaned files."""
    reason: Annotated[TrashReason, "The operation that moved the data to the trash."]
    vm: Annotated[str | None, "Name of the entry's VM; null for orphaned files."]
    vm_id: Annotated[str | None, "Id of the entry's VM; null for orphaned files."]
    node: Annotated[str, "Name of the node that holds the trash entry."]
    disks: Annotated[list[str], "Names of the disks in the trash entry."]
    files: Annotated[list[str], "Original paths of orphaned files in their pool."]
    created_at: Annotated[float, "When the entry was created, in seconds since the epoch."]
    expires_at: float
    """When the entry is purged, in seconds since the epoch; later if the node is down."""
    used_bytes: Annotated[int | None, "Space used; null while the entry's pool is unavailable."]
    images: NotRequired[list[str]]
    """Ids of the image copies that it keeps from being deleted, except those that its VM still uses."""
    deleted_by: NotRequired[str | None]
    """Who deleted the VM, at `created_at`. Null for another `reason`, and if a release before 0.3.0 deleted it."""


class TrashList(TypedDict):
    """Entries of the trash."""

    entries: Annotated[list[TrashEntry], "Trash entries, oldest first."]


class ClusterTrash(TrashList):
    """Entries of the trash of all nodes."""

    missing_nodes: MissingNodes
