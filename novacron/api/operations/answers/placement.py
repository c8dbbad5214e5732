"""Answer records about where machines run, and why there."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.answers.answer import Answer


class PlaceCandidate(Answer):
    """A node that can take a machine."""

    node: str
    node_id: str
    share: float = Field(
        description="How much of its processors or memory would be used, whichever is more."
    )
    costs: dict[str, float] = Field(
        description="What it was judged by, the most important first; less is better. distance: seconds to the machines it works with. fullness: steps. lifetime: chance, of 300, that this machine alone will keep the node in use. fetching: bytes of images and disks."
    )


class Unfit(Answer):
    """A node that cannot."""

    node: str
    node_id: str
    why: str


class Placement(Answer):
    """Where a machine would run."""

    vm: str
    node: str | None = Field(description="The best node; null: none can take it.")
    decided_by: Literal["distance", "lifetime", "fullness", "fetching", "order", "room"] | None = (
        Field(
            description="Why not the second one. order: it is as good, and comes later; room: there is none."
        )
    )
    candidates: list[PlaceCandidate] = Field(description="The best one first.")
    excluded: list[Unfit]


class RebalanceMove(Answer):
    """A machine to another node."""

    vm: str
    from_node: str
    to_node: str
    gain: float = Field(
        description="Share of its processors or memory by which the fuller node is less full; 1 more where it parts machines that are to be apart."
    )
    before: list[float] = Field(description="How full both nodes are.")
    after: list[float]
    live: bool = Field(description="Whether it runs on meanwhile.")
    bytes: int = Field(description="What has to be sent at most.")


class RebalancePlan(Answer):
    """Moves, in their order."""

    moves: list[RebalanceMove]
    refused: list[str] = Field(description="Moves that a node refuses, and why.")
