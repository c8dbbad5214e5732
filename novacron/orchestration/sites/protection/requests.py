"""Request models for protections and copies."""

from typing import Annotated

from pydantic import Field

from novacron.orchestration.frame.requests import FullName, ManagedBy, Reference, Request
from novacron.orchestration.sites.copies.bounds import (
    MAX_EVERY_SECONDS,
    MAX_KEEP_SECONDS,
    MAX_MAPPINGS,
    POOL_PATTERN,
)
from novacron.parsing.project_names import PROJECT_PATTERN
from novacron.vm.settings import TAG_PATTERN

PoolName = Annotated[str, Field(pattern=POOL_PATTERN)]


class SelectForSite(Request):
    site: Reference = Field(description="The other site's name.")
    vms: tuple[Reference, ...] = Field((), max_length=1000, description="Names or ids of VMs.")
    tags: tuple[Annotated[str, Field(pattern=TAG_PATTERN)], ...] = Field(
        (), max_length=32, description="Selects the VMs that have one of these tags, now or later."
    )
    project: str | None = Field(
        None,
        pattern=PROJECT_PATTERN,
        description="The only project in which the tags count. Null: the call's project, or all.",
    )
    dry_run: bool = Field(False, description="Only check, and change nothing.")


class ProtectVms(SelectForSite):
    """A protection. Where it exists, its VMs and tags stay, and so does a setting that is null."""

    protection: FullName | None = Field(
        None,
        description="Its name. Null: the one that has these VMs and tags, or the first tag or VM.",
    )
    every_seconds: int | None = Field(
        None, ge=1, le=MAX_EVERY_SECONDS, description="Seconds between rounds; at first 300."
    )
    keep_seconds: int | None = Field(
        None,
        ge=0,
        le=MAX_KEEP_SECONDS,
        description="How far back the history reaches; at first a day. The other site's minimum wins.",
    )
    pool_map: dict[PoolName, PoolName] | None = Field(
        None, max_length=MAX_MAPPINGS, description="The other site's pool for each of this site's."
    )
    network_map: dict[FullName, FullName] | None = Field(
        None,
        max_length=MAX_MAPPINGS,
        description="The other site's network for each of this site's, by their full names.",
    )
    limit_bits_per_second: int | None = Field(
        None, ge=0, lt=2**53, description="Rate limit for all its VMs together; 0: no limit."
    )
    replace: bool = Field(
        False, description="Whether it loses the VMs and tags that this request does not give."
    )
    managed_by: ManagedBy = None
    now: bool = Field(
        False,
        description="Also request a round of the selected VMs. Without a name or a setting, those that have a protection keep it.",
    )

    @property
    def only_sends(self) -> bool:
        """Whether it asks for a round, and says nothing of how the VMs are to be protected."""
        given = self.model_dump(exclude_defaults=True).keys() - SelectForSite.model_fields.keys()
        return given == {"now"}


class UnprotectVms(SelectForSite):
    """The VMs and tags to take out of their protections."""

    protection: FullName | None = Field(None, description="A protection to remove as a whole.")


class ReadSiteStatus(Request):
    site: Reference | None = Field(None, description="Only this site. Null: all.")


class OfSiteProtection(Request):
    site: Reference = Field(description="The other site's name or id.")
    protection: FullName = Field(description="The protection's name.")


class OfSiteCopy(Request):
    source: Reference = Field(description="Name or id of the VM, as its primary site has it.")
    site: Reference | None = Field(
        None, description="The other site. Null: the only one with a copy of that VM."
    )
