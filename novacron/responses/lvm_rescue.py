"""The saved metadata of an LVM pool, and the VMs that a former cluster has left in one."""

from typing import Annotated, Literal, TypedDict


class MetadataVersion(TypedDict):
    """One version of an LVM pool's metadata."""

    version: Annotated[int, "LVM's sequence number, which rises with each change."]
    volumes: Annotated[int, "The number of its logical volumes."]
    saved_at: Annotated[float | None, "Seconds since the epoch; null if only the LUN has it."]
    on_device: Annotated[bool, "Whether a metadata area of the LUN has it."]
    nodes: Annotated[list[str], "The nodes whose hosts have saved it."]


class PoolMetadata(TypedDict):
    """The state of an LVM pool's metadata, and its versions, the newest first."""

    pool: str
    device: str
    damage: Annotated[str, "Why the metadata on the LUN cannot be read; empty if it can."]
    second_area: Annotated[Literal["none", "intact", "damaged"], "The copy at the LUN's end."]
    latest: Annotated[int | None, "The latest version that is known to have existed."]
    doubt: Annotated[str, "Why another version may be the latest; empty if that is certain."]
    versions: list[MetadataVersion]


class RestoredPool(TypedDict):
    """An LVM pool after its metadata was restored."""

    pool: str
    version: Annotated[int, "The version whose content the LUN has now, under a new number."]
    is_latest: Annotated[bool, "Whether that was certainly the latest."]
    repaired: Literal["metadata", "second-area", "nothing"]
    notes: Annotated[list[str], "A sentence about each node that was not asked."]


class FormerVm(TypedDict):
    """A VM that a former cluster has left in a pool."""

    id: str
    name: str
    former_node: str
    was_running: bool
    obstacle: Annotated[str, "Why it cannot be adopted; empty if its record shows no reason."]


class FormerVms(TypedDict):
    """The VMs in a pool that this cluster has not adopted."""

    vms: list[FormerVm]
