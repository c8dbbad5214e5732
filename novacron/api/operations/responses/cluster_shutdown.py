"""Response records for the shutdown of the cluster."""

from pydantic import Field

from novacron.api.operations.responses.response import Response


class PlannedGuestShutdown(Response):
    """A running VM."""

    name: str
    node: str
    step: int = Field(description="From 1. A VM waits only for VMs of lower steps.")
    autostart: str = Field(description="With never, the VM stays off after its host's reboot.")


class NodeLeftOut(Response):
    """A node that does not take part."""

    node: str
    why: str


class ShutdownPlan(Response):
    """What a shutdown of the cluster would do."""

    vms: list[PlannedGuestShutdown]
    nodes: list[str] = Field(description="Names of the nodes that would stop.")
    unreachable: list[NodeLeftOut]


class CancelledShutdown(Response):
    """The way back from a shutdown of the cluster."""

    nodes: list[str] = Field(description="Names of the nodes that start their VMs again.")
    unreachable: list[NodeLeftOut]
