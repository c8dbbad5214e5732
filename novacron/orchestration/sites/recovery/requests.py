"""Request models for testing, switching and promoting the copies at another site."""

from typing import Annotated, Final, Self

from pydantic import Field, model_validator

from novacron.orchestration.frame.requests import FullName, Reference, Request
from novacron.orchestration.sites.copies.bounds import MAX_MAPPINGS
from novacron.orchestration.sites.protection.requests import PoolName
from novacron.parsing.project_names import PROJECT_PATTERN
from novacron.vm.settings import TAG_PATTERN

MAX_NAMED_VMS: Final = 500


class SiteSelection(Request):
    """At least one of `vms`, `tags` and `all` is needed."""

    vms: tuple[Reference, ...] = Field(
        (),
        max_length=MAX_NAMED_VMS,
        description="VMs by name or id. A name that no VM has means that project's VMs.",
    )
    tags: tuple[Annotated[str, Field(pattern=TAG_PATTERN)], ...] = Field(
        (), max_length=32, description="And the VMs that have any of these tags."
    )
    all: bool = Field(False, description="Or all VMs.")
    project: str | None = Field(
        None,
        pattern=PROJECT_PATTERN,
        description="The only project in which `tags` and `all` count. Null: the call's, or all.",
    )
    dry_run: bool = Field(False, description="Change nothing; the task's result is the plan.")

    @model_validator(mode="after")
    def _selects_something(self) -> Self:
        if not (self.vms or self.tags or self.all):
            raise ValueError("nothing is selected: give vms, tags or all")
        return self


class CopySelection(SiteSelection):
    site: Reference | None = Field(None, description="The site that sent the copies. Null: any.")
    at: float | None = Field(
        None,
        ge=0,
        lt=2**40,
        description="Use the last round up to this time, in seconds since the epoch. Null: the latest.",
    )
    pool_map: dict[PoolName, PoolName] = Field(
        {},
        max_length=MAX_MAPPINGS,
        description="This site's pool for each of the other site's. It overrides the protection's map.",
    )
    network_map: dict[FullName, FullName] = Field(
        {}, max_length=MAX_MAPPINGS, description="The same for networks, by their full names."
    )


class TrySiteCopies(CopySelection):
    timeout_seconds: float = Field(
        600, gt=0, le=86400, description="How long to wait for each guest to answer."
    )


class PromoteSiteCopies(CopySelection):
    force: bool = Field(
        False,
        description="Promote although the other site answers, and a VM in `vms` although a third site has it.",
    )


class SwitchSite(SiteSelection):
    site: Reference = Field(description="The site that is to run the VMs.")
    timeout_seconds: float = Field(
        300, gt=0, le=86400, description="How long each guest has to shut down."
    )
    force: bool = Field(False, description="Power off a guest that does not shut down in time.")
