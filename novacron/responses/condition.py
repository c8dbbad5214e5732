"""Responses of a node's condition."""

from typing import Annotated, Literal, NotRequired, TypedDict

ConditionState = Literal["healthy", "warning", "critical", "unknown"]


class ConditionReason(TypedDict):
    """One thing that is wrong on a node, or that could not be checked."""

    code: Annotated[str, "Stable code, for use by programs, such as `pool.full`."]
    severity: Literal["warning", "critical", "unknown"]
    text: str
    remedy: Annotated[str, "What to do on that node; may be empty."]


class StorageUse(TypedDict):
    """The space of a node's data directory or of a pool; null if it could not be measured."""

    name: Annotated[str, "The pool's name, or the path of the data directory."]
    kind: Literal["data", "pool"]
    shared: Annotated[bool, "Whether all nodes use the pool."]
    size_bytes: int | None
    used_bytes: Annotated[int | None, "All that is not free, on the whole file system."]
    free_bytes: int | None


class HostUsage(TypedDict):
    """What a host really used in the last 15 seconds, whatever its VMs were given."""

    cpu_percent: Annotated[float | None, "100 is one CPU; null until it was measured twice."]
    memory_bytes: Annotated[int, "Memory in use, without caches."]


class NodeCondition(TypedDict):
    """Whether anything is wrong on a node."""

    state: ConditionState
    """The severity of the worst reason: critical, then unknown, then warning. healthy: there is no reason."""
    reasons: Annotated[list[ConditionReason], "Worst first."]
    storage: list[StorageUse]
    usage: NotRequired[Annotated[HostUsage, "Only if the node has a recent measurement."]]
