"""Request models for projects."""

from typing import Annotated, Final

from pydantic import AfterValidator, Field

from novacron.orchestration.frame.records.projects import Permission
from novacron.orchestration.frame.requests import FullName, Reference, Request
from novacron.parsing.project_names import PROJECT_PATTERN
from novacron.vm.settings import DEFAULT_CPU_SHARES, MAX_CPU_SHARES

NO_LIMIT: Final = -1

ProjectName = Annotated[
    str, Field(pattern=PROJECT_PATTERN.replace("a-z", "A-Za-z")), AfterValidator(str.lower)
]
Limit = Annotated[int, Field(ge=NO_LIMIT, lt=2**63)]


def _check_max_cpu_shares(limit: int) -> int:
    if 0 < limit < DEFAULT_CPU_SHARES:
        raise ValueError(f"must be at least {DEFAULT_CPU_SHARES}, which every new VM has")
    return limit


MaxCpuShares = Annotated[
    int,
    Field(
        ge=0,
        le=MAX_CPU_SHARES,
        json_schema_extra={"not": {"minimum": 1, "maximum": DEFAULT_CPU_SHARES - 1}},
    ),
    AfterValidator(_check_max_cpu_shares),
]


class OfProject(Request):
    project: ProjectName = Field(description="The project's name or id.")


class ProjectSettings(Request):
    description: str | None = Field(None, max_length=1000, description="A note, as plain text.")
    vms: Limit | None = Field(None, description="The most VMs, running or not; -1: no limit.")
    cpus: Limit | None = Field(None, description="The most vCPUs of all VMs; -1: no limit.")
    memory_bytes: Limit | None = Field(
        None, description="The most memory of all VMs, in bytes; -1: no limit."
    )
    disk_bytes: Limit | None = Field(
        None, description="The most bytes in the sizes of all disks and images; -1: no limit."
    )
    pools: tuple[Reference, ...] | None = Field(
        None, max_length=64, description="The only pools for new disks and images. Empty: all."
    )
    networks: tuple[FullName, ...] | None = Field(
        None,
        max_length=64,
        description="Full names of the lans and other projects' networks that its VMs may use.",
    )
    images: tuple[FullName, ...] | None = Field(
        None, max_length=256, description="Full names of other projects' images that it may use."
    )
    allows: tuple[Permission, ...] | None = Field(
        None,
        max_length=64,
        description="The ways in which its VMs may reach their hosts; and delete-backups, with which members may delete backups.",
    )
    max_cpu_shares: MaxCpuShares | None = Field(
        None,
        description="The most CPU shares of each VM, from 100 to 10000. 0: 100, but 10000 in the project default.",
    )


class CreateProject(ProjectSettings):
    """A project to create. Without settings it has no quota, all pools and no way to the hosts."""

    name: ProjectName = Field(description="The project's name: up to 32 letters, digits and -.")


class EditProject(ProjectSettings, OfProject):
    """The project's settings to change; null leaves one unchanged, and a list replaces the old."""
