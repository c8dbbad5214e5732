"""Responses for VM placement and rebalancing."""

from typing import Annotated, Literal, TypedDict

Criterion = Literal["distance", "load", "lifetime", "fullness", "fetching", "order", "room"]


class PlaceCandidate(TypedDict):
    """A node that can host the VM."""

    node: str
    node_id: str
    share: float
    """Fraction of the node's CPUs or memory that would be used, whichever is higher."""
    costs: dict[str, float]
    """Ranking criteria, most important first; lower is better. distance: latency in seconds to related VMs. load: steps of 20 % by which the predicted CPU load is too high. fullness: utilisation, in steps. lifetime: chance, out of 300, that this VM alone will keep the node in use. fetching: bytes of images and disks to copy."""


class Unfit(TypedDict):
    """A node that cannot host the VM."""

    node: str
    node_id: str
    why: str


class Placement(TypedDict):
    """The placement decision for a VM."""

    vm: str
    node: Annotated[str | None, "The best node; null if no node can host the VM."]
    decided_by: Criterion | None
    """The criterion that ranked the best node above the second. order: they tie, and the second comes later. room: there is no second candidate."""
    candidates: Annotated[list[PlaceCandidate], "Nodes that can host the VM, best first."]
    excluded: list[Unfit]


class RebalanceMove(TypedDict):
    """One migration in a rebalancing plan."""

    vm: str
    from_node: str
    to_node: str
    gain: float
    """Reduction in the fuller node's CPU or memory utilisation, as a fraction; plus 1 if the migration separates anti-affine VMs."""
    before: Annotated[list[float], "Source and destination load before the migration."]
    after: list[float]
    live: Annotated[bool, "Whether the migration is live."]
    bytes: Annotated[int, "Upper bound of the bytes that the migration sends."]


class RebalancePlan(TypedDict):
    """The migrations of a rebalancing plan, in order."""

    moves: list[RebalanceMove]
    refused: Annotated[list[str], "Migrations that a node refused, and why."]
