"""Responses of the operations on projects."""

from typing import Annotated, NotRequired, TypedDict

from novacron.responses.plans import Planned


class ProjectQuota(TypedDict):
    """A project's limits; null is no limit."""

    vms: int | None
    cpus: int | None
    memory_bytes: int | None
    disk_bytes: int | None


class ProjectUse(TypedDict):
    """What counts against a project's quota, with its reservations."""

    vms: Annotated[int, "VMs, running or not."]
    cpus: int
    memory_bytes: int
    disk_bytes: Annotated[int, "The sizes of its VMs' disks and of its images' files."]


class ProjectReservation(TypedDict):
    """Something that is being added or enlarged, or that was shrunk but has not restarted."""

    name: Annotated[str, "Full name of the VM, image or network."]
    node: Annotated[str, "Name of the node that ends the reservation."]


class Project(Planned):
    """A project, with its use and its quota."""

    name: str
    id: NotRequired[Annotated[str, "Stays when the project is renamed."]]
    description: str
    created_at: Annotated[float | None, "Seconds since the epoch; null for default."]
    quota: ProjectQuota
    used: ProjectUse
    reservations: list[ProjectReservation]
    pools: Annotated[list[str], "The only pools for new disks and images. Empty: all."]
    networks: Annotated[list[str], "The lans and other projects' networks that its VMs may use."]
    images: Annotated[list[str], "The images of other projects that its members may use."]
    allows: list[str]
    """The ways in which its VMs may reach their hosts, and delete-backups if members may."""
    max_cpu_shares: NotRequired[int]
    """The most CPU shares of each VM. 0: 100, but 10000 in the project default."""


class ProjectList(TypedDict):
    """The projects that the caller may see, by name."""

    projects: list[Project]
