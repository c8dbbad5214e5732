"""Request models for LVM pools."""

from typing import ClassVar

from pydantic import Field

from novacron.orchestration.frame.requests import Name, Reference, Request
from novacron.orchestration.storage.requests import OfPool


class AddLvmPool(Request):
    extra_seconds: ClassVar[float] = 25.0
    """Beyond the request timeout: a host with one path waits 20 s for another's part in the test."""

    name: Name = Field(description="The storage pool's name.")
    device: str = Field(
        pattern=r"^/[^\x00-\x1f]+$",
        max_length=1024,
        description="The block device on this node's host, such as `/dev/mapper/mpatha`.",
    )
    take_over: bool = Field(
        False,
        description="Also if it has the pool of another node or cluster, which must be gone for good.",
    )
    preempt: bool = Field(
        False,
        description="With `take_over`: remove every SCSI registration of hosts outside this cluster. The pool becomes shared.",
    )


class RestorePool(OfPool):
    version: int | None = Field(
        None, ge=1, description="The version of the metadata; by default the latest."
    )
    force: bool = Field(
        False,
        description="Also a version that is not certain to be the latest. Its disks may show other VMs' data.",
    )


class AdoptVm(OfPool):
    vm: Reference = Field(description="The VM's name or id in the former cluster.")
    hosts_are_off: bool = Field(
        False,
        description="Confirms that no host of the former cluster reaches the LUN. Required if SCSI reservations cannot lock them out.",
    )


class UnlockPool(OfPool):
    lost_node: Reference = Field(description="The name or id of the node that holds the lock.")
    node_is_off: bool = Field(
        False, description="Confirms that its host is switched off. Required."
    )
