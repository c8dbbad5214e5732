"""Request models for automatic balancing."""

from pydantic import Field

from novacron.orchestration.frame.requests import Request


class SetBalancing(Request):
    """The settings of automatic balancing to change; null leaves a setting unchanged."""

    enabled: bool | None = Field(
        None, description="Whether VMs migrate off overloaded hosts automatically."
    )
    interval_seconds: float | None = Field(
        None,
        ge=1,
        le=3600,
        description="Seconds over which each node measures loads, and between two checks. The pauses of VMs are multiples of it.",
    )
    max_copy_bytes: int | None = Field(
        None,
        ge=0,
        lt=2**53,
        description="The most bytes of disks, snapshots and images that one automatic migration may copy. 0: only VMs in shared pools migrate.",
    )
