"""Answers about the trash."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.answers.answer import Answer
from novacron.api.operations.answers.cluster import MissingNodes


class TrashEntry(Answer):
    """Something that was displaced, and can be restored until it expires."""

    id: str = Field(description="Never changes.")
    kind: Literal["state", "disk", "vm", "files"] = Field(
        description="state: all disks of a VM. disk: one disk. vm: disks of a VM that is no longer on "
        "this node. files: orphaned files."
    )
    reason: Literal["restore", "rollback", "disk-remove", "fail-over", "orphan"] = Field(
        description="What displaced it."
    )
    vm: str | None = Field(description="The name of its VM; null for orphaned files.")
    vm_id: str | None = Field(description="The id of its VM; null for orphaned files.")
    node: str = Field(description="The name of the node that has it.")
    disks: list[str] = Field(description="The names of the disks in it.")
    files: list[str] = Field(description="Where orphaned files were in their pool.")
    created_at: float = Field(description="When it was displaced; seconds since the epoch.")
    expires_at: float = Field(
        description="When it is purged, in seconds since the epoch; later if the node is down."
    )
    used_bytes: int | None = Field(
        description="The space that it takes; null while its pool is unavailable."
    )


class TrashList(Answer):
    """Entries of the trash."""

    entries: list[TrashEntry] = Field(description="Oldest first.")


class ClusterTrash(TrashList):
    """Entries of the trash of all nodes."""

    missing_nodes: MissingNodes
