"""Response records of a node's condition."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.response import Response

ConditionState = Literal["healthy", "warning", "critical", "unknown"]


class ConditionReason(Response):
    """One thing that is wrong on a node, or that could not be checked."""

    code: str = Field(description="Stable code, for use by programs, such as `pool.full`.")
    severity: Literal["warning", "critical", "unknown"]
    text: str
    remedy: str = Field(description="What to do on that node; may be empty.")


class StorageUse(Response):
    """The space of a node's data directory or of a pool; null if it could not be measured."""

    name: str = Field(description="The pool's name, or the path of the data directory.")
    kind: Literal["data", "pool"]
    shared: bool = Field(description="Whether all nodes use the pool.")
    size_bytes: int | None
    used_bytes: int | None = Field(description="All that is not free, on the whole file system.")
    free_bytes: int | None


class NodeCondition(Response):
    """Whether anything is wrong on a node."""

    state: ConditionState = Field(
        description="The severity of the worst reason: critical, then unknown, then warning. healthy: there is no reason."
    )
    reasons: list[ConditionReason] = Field(description="Worst first.")
    storage: list[StorageUse]
