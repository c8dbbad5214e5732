"""Request models for Ceph pools, disk moves, disk limits and CD-ROM drives."""

from typing import Annotated

from pydantic import Field

from novacron.orchestration.requests import ImageReference, Name, OfPool, OfVm, Reference, Request

FileText = Annotated[str, Field(max_length=65_536)]
Limit = Annotated[int, Field(ge=0, le=10**12)]


class AddPool(Request):
    name: Name = Field(description="The storage pool's name.")
    rbd_pool: str = Field(
        pattern=r"^[A-Za-z0-9_.-]{1,128}$", description="The pool's name in Ceph."
    )
    ceph_config: FileText = Field(description="The text of a `ceph.conf` with `mon_host`.")
    keyring: FileText = Field(description="The text of the Ceph client's keyring.")
    ceph_user: str = Field(
        "", max_length=128, description="The client's name. Empty: the keyring's only one."
    )


class RemovePool(OfPool):
    force: bool = Field(False, description="Remove the pool even if it is unreachable or in use.")


class MoveDisk(OfVm):
    disk: Reference = Field(description="The disk's name.")
    pool: Reference = Field(description="The destination storage pool.")


class LimitDisk(OfVm):
    disk: Reference = Field(description="The disk's name.")
    limit_iops: Limit | None = Field(
        None, description="Reads and writes per second. 0: no limit. Null: unchanged."
    )
    limit_bytes_per_second: Limit | None = Field(
        None, description="Bytes read and written per second. 0: no limit. Null: unchanged."
    )


class ChangeCdrom(OfVm):
    drive: Reference = Field(description="The drive's name: cdrom, or cdrom2 to cdrom4.")
    iso: ImageReference | None = Field(None, description="An image of kind iso. Null: eject.")
