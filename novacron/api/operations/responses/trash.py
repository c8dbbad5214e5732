"""Response records of trash operations."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.cluster import MissingNodes
from novacron.api.operations.responses.response import Response


class TrashEntry(Response):
    """Replaced or removed data that can be restored until it expires."""

    id: str = Field(description="The trash entry's permanent id.")
    kind: Literal["state", "disk", "firmware", "vm", "files"] = Field(
        description="state: all disks of a VM. disk: one disk. firmware: a VM's firmware settings and "
        "UEFI variables. vm: disks of a VM that is no longer on this node. files: orphaned files."
    )
    reason: Literal[
        "restore", "rollback", "disk-remove", "fail-over", "orphan", "firmware-change", "delete"
    ] = Field(description="The operation that moved the data to the trash.")
    vm: str | None = Field(description="Name of the entry's VM; null for orphaned files.")
    vm_id: str | None = Field(description="Id of the entry's VM; null for orphaned files.")
    node: str = Field(description="Name of the node that holds the trash entry.")
    disks: list[str] = Field(description="Names of the disks in the trash entry.")
    files: list[str] = Field(description="Original paths of orphaned files in their pool.")
    created_at: float = Field(description="When the entry was created, in seconds since the epoch.")
    expires_at: float = Field(
        description="When the entry is purged, in seconds since the epoch; later if the node is down."
    )
    used_bytes: int | None = Field(
        description="Space used; null while the entry's pool is unavailable."
    )


class TrashList(Response):
    """Entries of the trash."""

    entries: list[TrashEntry] = Field(description="Trash entries, oldest first.")


class ClusterTrash(TrashList):
    """Entries of the trash of all nodes."""

    missing_nodes: MissingNodes
