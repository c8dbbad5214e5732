"""Request models for the files in backups, snapshots and the copies of another site."""

from typing import Annotated, Final, Literal, Self

from pydantic import Field, model_validator

from novacron.orchestration.frame.requests import Name, Reference, Request
from novacron.units import VmId
from novacron.vm.settings import REFERENCE_LIMITS

MAX_WAIT_SECONDS: Final = 300
MAX_PAGE_ENTRIES: Final = 1000

VolumeName = Annotated[
    str, Field(min_length=1, max_length=512, description="The `name` of one of its volumes.")
]
GuestPath = Annotated[
    str,
    Field(
        max_length=3 * 4096,
        description="A path in the volume, of names as listings give them: `%XX` is one byte.",
    ),
]


class OfSavedDisks(Request):
    """It needs `target` and `source`, or `vm` and `snapshot`, or `site_copy`."""

    target: Name | None = Field(None, description="The backup target's name.")
    source: Reference | None = Field(
        None, description="The name or id that the backed-up VM had, or a backup's id."
    )
    # As in OfVm, the gate replaces a reference with the id.
    vm: Annotated[VmId, Field(**REFERENCE_LIMITS)] | None = Field(
        None, description="The name or id of the VM with the snapshot."
    )
    snapshot: Reference | None = Field(None, description="The snapshot's name or id.")
    site_copy: Reference | None = Field(
        None, description="The name or id of another site's VM, of which this site holds a copy."
    )
    site: Reference | None = Field(
        None, description="That other site. Null: the only one with such a VM."
    )
    at: float | None = Field(
        None,
        ge=0,
        le=2**36,
        description="Use the last backup or round up to this time, in seconds since the epoch. Null: the latest.",
    )

    @model_validator(mode="after")
    def _names_one_origin(self) -> Self:
        given = {name for name in OfSavedDisks.model_fields if getattr(self, name) is not None}
        if not (
            given - {"at"} == {"target", "source"}
            or given == {"vm", "snapshot"}
            or given - {"at", "site"} == {"site_copy"}
        ):
            raise ValueError("give target and source, or vm and snapshot, or site_copy")
        return self


class ListSavedVolumes(OfSavedDisks):
    """It needs `target` and `source`, or `vm` and `snapshot`, or `site_copy`."""

    wait: float = Field(
        0.0, ge=0, le=MAX_WAIT_SECONDS, description="Seconds to wait for the reader to start."
    )


class ListSavedFolder(OfSavedDisks):
    """It needs `target` and `source`, or `vm` and `snapshot`, or `site_copy`."""

    volume: VolumeName
    path: GuestPath = "/"
    cursor: str | None = Field(
        None, max_length=3 * 1024, description="The `next_cursor` of the previous page."
    )
    limit: int = Field(200, ge=1, le=MAX_PAGE_ENTRIES, description="The most entries in the page.")
    wait: float = Field(
        120.0, ge=0, le=MAX_WAIT_SECONDS, description="Seconds to wait for the reader to start."
    )


class DownloadSavedFiles(OfSavedDisks):
    """It needs `target` and `source`, or `vm` and `snapshot`, or `site_copy`."""

    volume: VolumeName
    path: GuestPath
    format: Literal["file", "tar", "zip"] = Field(
        "file",
        description="`file`: the content of a regular file. `tar` keeps modes, owners, times, links and holes.",
    )
