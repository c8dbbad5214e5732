"""Responses for the shutdown of the cluster."""

from typing import Annotated, TypedDict


class PlannedGuestShutdown(TypedDict):
    """A running VM."""

    name: str
    node: str
    step: Annotated[int, "From 1. A VM waits only for VMs of lower steps."]
    autostart: Annotated[str, "With never, the VM stays off after its host's reboot."]


class NodeLeftOut(TypedDict):
    """A node that does not take part."""

    node: str
    why: str


class ShutdownPlan(TypedDict):
    """What a shutdown of the cluster would do."""

    vms: list[PlannedGuestShutdown]
    nodes: Annotated[list[str], "Names of the nodes that would stop."]
    unreachable: list[NodeLeftOut]


class CancelledShutdown(TypedDict):
    """The way back from a shutdown of the cluster."""

    nodes: Annotated[list[str], "Names of the nodes that start their VMs again."]
    unreachable: list[NodeLeftOut]
