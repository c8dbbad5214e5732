"""The lists that can be filtered and paged, by the name of their response.

Every GET operation with such a response takes the parameters, and its handler knows nothing of them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal

from novacron.record import Record

MAX_LIMIT: Final = 1000
DEFAULT_LIMIT: Final = 100


class Filter(Record):
    """A parameter that keeps the items in which *field*, a text or a list of texts, matches."""

    field: str
    about: str
    reads: Literal["text", "full name", "project", "resource"] = "text"
    """full name: the field may begin with a project. project: only that beginning counts."""
    choices: tuple[str, ...] = ()


class Listing(Record):
    lists: tuple[str, ...]
    """The response's fields that together have the items."""
    identity: tuple[str, ...]
    """The fields that order the pages. They must never change, and be the same on every node."""
    filters: Mapping[str, Filter]
    by_age: Literal["", "oldest first", "newest first"] = ""
    """Whether ``created_at`` orders before the identity, and `since` and `until` apply."""


def _in_project(field: str) -> Mapping[str, Filter]:
    return {
        "name" if field == "name" else "vm": Filter(
            field, "with this name" if field == "name" else "of the VM with this name", "full name"
        ),
        "project": Filter(field, "in this project", "project"),
    }


_ID: Final = {"id": Filter("id", "with this id")}
_NAME: Final = {"name": Filter("name", "with this name")}
_NAMED: Final = _in_project("name")
_OF_VM: Final = {**_in_project("vm"), "vm_id": Filter("vm_id", "of the VM with this id")}
_MANAGED: Final = {"managed_by": Filter("managed_by", "with this `managed_by`")}
_VM_STATES: Final = (
    *("creating", "starting", "running", "paused", "stopping", "stopped", "deleting"),
    *("unresponsive", "unknown"),
)

# By id: a VM that is renamed, or comes back from another site, must keep its place.
_VMS: Final = Listing(
    ("vms",),
    ("id",),
    {
        **_ID,
        **_NAMED,
        "state": Filter("state", "in this state", choices=_VM_STATES),
        "tag": Filter("tags", "with this tag"),
        "node": Filter("node", "on the node with this name"),
        "image": Filter("image", "created from the image with this name", "full name"),
        "network": Filter("networks", "with a NIC on this network", "full name"),
        **_MANAGED,
    },
)
_TASKS: Final = Listing(
    ("tasks",),
    ("id",),
    {
        "kind": Filter("kind", "of this kind"),
        "subject": Filter("subject", "with this subject", "full name"),
        "resource": Filter("resource", "whose resource has this id", "resource"),
        "status": Filter(
            "state",
            "in exactly this state",
            choices=("waiting", "running", "done", "failed", "cancelled"),
        ),
        "caller": Filter("caller", "submitted by this caller"),
    },
    "newest first",
)
_TRASH: Final = Listing(
    ("entries",),
    ("id", "node"),
    {
        **_OF_VM,
        "kind": Filter(
            "kind", "of this kind", choices=("state", "disk", "firmware", "vm", "files")
        ),
        "node": Filter("node", "on the node with this name"),
    },
    "oldest first",
)
_USAGE: Final = Listing(("vms",), ("id",), {**_ID, **_NAMED})

LISTS: Final[Mapping[str, Listing]] = {
    "VmList": _VMS,
    "ClusterVms": _VMS._replace(lists=("vms", "elsewhere")),
    "TaskList": _TASKS,
    "ClusterTasks": _TASKS._replace(lists=("tasks", "elsewhere")),
    "TrashList": _TRASH,
    "ClusterTrash": _TRASH,
    "UsageList": _USAGE,
    "ClusterUsage": _USAGE,
    "ImageList": Listing(
        ("images",), ("id",), {**_ID, **_NAMED, "pool": Filter("pool", "in this pool")}
    ),
    # The id is that of one copy, and differs between nodes.
    "ClusterImageList": Listing(
        ("images",),
        ("name", "sha256", "kind"),
        {**_NAMED, "node": Filter("nodes", "with a copy on the node with this name")},
    ),
    "NetworkList": Listing(
        ("networks",),
        ("name",),
        {**_NAMED, "kind": Filter("kind", "of this kind", choices=("lan", "private")), **_MANAGED},
    ),
    "VmBackupList": Listing(
        ("backups",),
        ("id",),
        {**_OF_VM, "schedule": Filter("schedule", "made by this schedule", "full name")},
        "oldest first",
    ),
    "BackupScheduleList": Listing(
        ("schedules",),
        ("name",),
        {**_NAMED, "target": Filter("target", "for this backup target"), **_MANAGED},
    ),
    "ReplicaList": Listing(("replicas",), ("id",), {**_ID, **_NAMED}),
    "FormerVmNames": Listing(("names",), ("name", "vm_id"), _NAMED),
    "ProjectList": Listing(("projects",), ("name",), _NAME),
    "TokenList": Listing(
        ("tokens",),
        ("id",),
        {
            **_NAME,
            "role": Filter("role", "with this role"),
            "state": Filter("state", "in this state", choices=("active", "expired", "revoked")),
            "owner": Filter("owner", "of this member"),
        },
    ),
    "UserList": Listing(
        ("users",),
        ("name",),
        {
            **_NAME,
            "source": Filter(
                "source", "from this source", choices=("local", "provider", "directory")
            ),
            "group": Filter("groups", "in this group"),
            "role": Filter("cluster_role", "with this role in the whole cluster"),
        },
    ),
    "GroupList": Listing(("groups",), ("name",), _NAME),
    "LoginList": Listing(("logins",), ("id",), {}, "oldest first"),
    "TransferList": Listing(
        ("transfers",),
        ("id",),
        {"peer": Filter("peer", "with the node of this id")},
        "newest first",
    ),
}
