"""The projects in the cluster state. ``default`` exists without a record."""

from __future__ import annotations

import hashlib
from collections.abc import Container, Mapping
from typing import Annotated, Final, Literal, get_args

from pydantic import Field

from novacron.cluster.collections.collection import (
    BOOKKEEPING,
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.vm.settings import DEFAULT_CPU_SHARES, MAX_CPU_SHARES

HostAccess = Literal[
    "bridges",
    "downloads",
    "host-cpu",
    "loopback",
    "pci",
    "ports",
    "spoofing",
    "user-network",
]
"""The ways in which a VM or an import can reach its host or the host's network."""
Permission = Literal[HostAccess, "delete-backups"]
ID_LENGTH: Final = 32
"""The longest name, so that an id fits wherever a request takes one."""
DELETE_BACKUPS: Final = "delete-backups"
"""Lets members delete backups, also by retention. No project has it unless it is given by name."""


class Quota(SharedRecord):
    """Limits on the sum over a project's VMs; None is no limit."""

    vms: int | None = None
    cpus: int | None = None
    memory_bytes: int | None = None
    disk_bytes: int | None = None


class Project(SharedRecord):
    created_at: float
    description: str = ""
    quota: Quota = Quota()
    pools: tuple[str, ...] | None = None
    """The pools that members may put disks and images in; None is all."""
    networks: tuple[str, ...] = ()
    """Full names of the networks of other projects to which members may attach NICs."""
    images: tuple[str, ...] = ()
    """Full names of the images of other projects that members may see and start VMs from."""
    allows: tuple[str, ...] = ()
    """Of :data:`Permission`. A later release may add more, which must not hide the project."""
    max_cpu_shares: Annotated[int, OMITTED_IF_EMPTY] = 0
    """The most CPU shares of each VM; 0 is :func:`usual_max_cpu_shares`."""
    first_id: Annotated[str | None, OMITTED_IF_EMPTY] = None
    """The id from before its first rename or its restore; see :func:`project_id`."""


class Deletion(SharedRecord):
    """The end of the last project of a name, which no restore of the cluster state undoes."""

    at: float


class Reservation(SharedRecord):
    """What a VM, image or network takes of its project while its own record does not say so."""

    name: str
    node: str
    """The id of the node that made the reservation, and ends it."""
    node_name: str
    use: dict[str, int]
    """By the fields of :class:`Quota`: all that it takes, not only the growth."""


class Reservations(SharedRecord):
    """Stays when it is empty, because its revision orders all growth in the project."""

    held: dict[str, Reservation] = Field(default_factory=dict)
    """By the id of a VM, or by ``image:NAME``, ``network:NAME`` or ``trash:NODE``."""


TRASH_KEY: Final = "trash:"
"""Before a node's id: the sum over its deleted VMs, of which the other nodes have no records."""


def without_shares(project: Project, owners: Container[str]) -> Project:
    """Return *project* without what the projects *owners* share with it."""
    networks = tuple(name for name in project.networks if project_of(name) not in owners)
    images = tuple(name for name in project.images if project_of(name) not in owners)
    return project.model_copy(update={"networks": networks, "images": images})


def _restore(restore: Restore, name: str, saved: Project) -> Decision:
    """A deleted project returns as a new one, since tokens and grants are tied to its creation time."""
    former = restore.saved(PROJECTS)
    replaced = {
        other
        for other, project in restore.live(PROJECTS).items()
        if project.created_at != (former[other].created_at if other in former else 0.0)
    }
    project = without_shares(saved, replaced)
    skipped = [
        f"sharing {shared} with {name}: project {project_of(shared)} is newer than the backup"
        for shared in (*saved.networks, *saved.images)
        if project_of(shared) in replaced
    ]
    deletion = restore.live(DELETIONS).get(name)
    if deletion is not None and deletion.at >= saved.created_at:
        # With its id it gets its backups again, unless it lives on under another name.
        id = project_id(name, saved)
        is_renamed = any(project_id(*one) == id for one in restore.live(PROJECTS).items())
        changes = {"created_at": restore.now, "first_id": None if is_renamed else id}
        project = project.model_copy(update=changes)
        skipped.append(f"the tokens and grants of project {name}: they ended when it was deleted")
    what = f"the limits of project {name}" if name == DEFAULT_PROJECT else f"project {name}"
    return Decision(project, Note(what), tuple(skipped))


# Only voters may write it, because it says what members may do.
PROJECTS: Final = Collection("projects", Project, Saved(_restore), voters_only=True)
"""By name."""
DELETIONS: Final = Collection("project-deletions", Deletion, BOOKKEEPING, voters_only=True)
"""By name."""
RESERVATIONS: Final = Collection("project-reservations", Reservations, BOOKKEEPING)
"""By project."""

_UNRESTRICTED: Final = Project(created_at=0.0, allows=get_args(HostAccess))


def or_default(name: str, record: Project | None) -> Project | None:
    """Return the stored *record* of the project *name*, or what ``default`` is without one."""
    return _UNRESTRICTED if record is None and name == DEFAULT_PROJECT else record


def usual_max_cpu_shares(name: str) -> int:
    """Return the limit of a project that sets none: only in ``default`` may a VM outweigh others."""
    return MAX_CPU_SHARES if name == DEFAULT_PROJECT else DEFAULT_CPU_SHARES


def all_projects(records: Mapping[str, Project]) -> dict[str, Project]:
    return {DEFAULT_PROJECT: _UNRESTRICTED, **records}


def project_id(name: str, project: Project) -> str:
    """Return a project's id. It is derived, so that those of earlier releases have one too."""
    identity = f"{name} {round(project.created_at * 1e6)}"
    return project.first_id or hashlib.sha256(identity.encode()).hexdigest()[:ID_LENGTH]


def project_name(reference: str, records: Mapping[str, Project]) -> str:
    """Return the name of the project whose id is *reference*, or else *reference*."""
    if len(reference) != ID_LENGTH or reference in records:
        return reference
    projects = all_projects(records).items()
    return next((name for name, one in projects if project_id(name, one) == reference), reference)
