"""The projects in the cluster state. ``default`` exists without a record."""

from __future__ import annotations

from typing import Final, Literal

from novacron.cluster.collections.collection import Collection, SharedRecord

HostAccess = Literal["bridges", "loopback", "pci", "downloads", "spoofing"]
"""The ways in which a VM or an import can reach its host or the host's network."""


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
    allows: tuple[HostAccess, ...] = ()


# Only voters may write it, because it says what members may do.
PROJECTS: Final = Collection("projects", Project, voters_only=True)
"""By name."""
