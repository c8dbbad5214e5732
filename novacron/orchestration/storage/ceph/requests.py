"""Request models for Ceph pools."""

from typing import Annotated

from pydantic import Field

from novacron.orchestration.frame.requests import Name, Request
from novacron.orchestration.storage.requests import OfPool

FileText = Annotated[str, Field(max_length=65_536)]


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
