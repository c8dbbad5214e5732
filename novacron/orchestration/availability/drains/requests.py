"""Request models for drains and rebalancing."""

from pydantic import Field

from novacron.orchestration.frame.requests import Request


class Rebalance(Request):
    """Migrate running VMs one at a time so that no node is overloaded."""

    even: bool = Field(
        False, description="Spread VMs evenly, even if no node is over its fill limit."
    )


class DrainNode(Request):
    to: str | None = Field(
        None,
        min_length=1,
        max_length=255,
        description="Destination node for the VMs. Null: the best node for each VM.",
    )
    reason: str = Field("", max_length=200, description="Reason for the drain, for operators.")
    for_shutdown: bool = Field(
        False,
        description="The host is about to shut down: migrate only running VMs with on_host_shutdown migrate, and bring them back when the node starts again.",
    )
