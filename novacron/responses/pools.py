"""Responses of a storage pool check."""

from typing import Annotated, Literal, TypedDict

from novacron.responses.plans import Planned


class PoolFinding(TypedDict):
    """One difference between a pool and the node's records."""

    pool: str
    kind: Literal["absent", "missing", "broken", "orphan", "unmerged", "stale"]
    file: Annotated[str, "File path within the pool; empty if the whole pool is absent."]
    vm: Annotated[str | None, "Name of the VM that the file belongs to."]
    summary: str
    remedy: str
    repaired: bool


class PoolReport(TypedDict):
    """The result of a pool check."""

    clean: Annotated[bool, "Whether no problems were found, or all were repaired."]
    findings: list[PoolFinding]


class PoolLoss(TypedDict):
    """Something that cannot be used without a pool."""

    kind: Literal["vm", "disk", "iso", "snapshot", "image", "trash", "copy"]
    name: Annotated[str, "Its name; of an ISO the drive's, of a trash entry the short id."]
    vm: Annotated[str | None, "Name of the VM that it belongs to."]


class PoolLosses(Planned):
    """What a node loses with a pool."""

    pool: str
    node: str
    given_up: Annotated[bool, "Whether the node has given up the pool."]
    losses: list[PoolLoss]
    other_nodes: Annotated[list[str], "Other nodes that still wait for this shared pool."]
