"""Response records for VM placement and rebalancing."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.response import Response


class PlaceCandidate(Response):
    """A node that can host the VM."""

    node: str
    node_id: str
    share: float = Field(
        description="Fraction of the node's CPUs or memory that would be used, whichever is higher."
    )
    costs: dict[str, float] = Field(
        description="Ranking criteria, most important first; lower is better. distance: latency in seconds to related VMs. fullness: utilisation, in steps. lifetime: chance, out of 300, that this VM alone will keep the node in use. fetching: bytes of images and disks to copy."
    )


class Unfit(Response):
    """A node that cannot host the VM."""

    node: str
    node_id: str
    why: str


class Placement(Response):
    """The placement decision for a VM."""

    vm: str
    node: str | None = Field(description="The best node; null if no node can host the VM.")
    decided_by: Literal["distance", "lifetime", "fullness", "fetching", "order", "room"] | None = (
        Field(
            description="The criterion that ranked the best node above the second. order: they tie, and the second comes later. room: there is no second candidate."
        )
    )
    candidates: list[PlaceCandidate] = Field(description="Nodes that can host the VM, best first.")
    excluded: list[Unfit]


class RebalanceMove(Response):
    """One migration in a rebalancing plan."""

    vm: str
    from_node: str
    to_node: str
    gain: float = Field(
        description="Reduction in the fuller node's CPU or memory utilisation, as a fraction; plus 1 if the migration separates anti-affine VMs."
    )
    before: list[float] = Field(description="Source and destination load before the migration.")
    after: list[float]
    live: bool = Field(description="Whether the migration is live.")
    bytes: int = Field(description="Upper bound of the bytes that the migration sends.")


class RebalancePlan(Response):
    """The migrations of a rebalancing plan, in order."""

    moves: list[RebalanceMove]
    refused: list[str] = Field(description="Migrations that a node refused, and why.")
