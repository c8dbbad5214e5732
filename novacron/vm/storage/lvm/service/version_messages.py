"""The requests about the saved versions of a group's metadata, and the node's client for them."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Literal

from novacron.record import Record
from novacron.vm.storage.lvm.service.messages import CHANGE_SECONDS, GroupState

if TYPE_CHECKING:
    from novacron.vm.storage.lvm.service.client import LvmClient

SecondArea = Literal["none", "intact", "damaged"]


class Version(Record):
    sequence: int
    volumes: int
    saved_at: float | None
    """None if only the device has it."""


class SavedVersions(Record):
    """What a host knows of a group without its array."""

    last_read: int
    """The sequence of the version that the host has read last, saved or not; 0 if none."""
    versions: tuple[Version, ...]
    device_id: str
    """The WWID, or the like, of the device on which it last saw the group."""
    failure: str
    """Why the last version is not saved."""


class Condition(Record):
    """What a group's device has now."""

    device: str
    damage: str
    """Why the group cannot be read; empty if it can."""
    on_device: Version | None
    """The newest version that one of its areas has committed."""
    second_area: SecondArea
    labels: dict[str, str] | None
    """Those of that version, or else of the last saved one."""


class ListVersions(Record):
    kind: ClassVar[str] = "list_versions"
    repeatable: ClassVar[bool] = True
    lane: ClassVar[str] = "health"
    group: str


class Examine(Record):
    kind: ClassVar[str] = "examine"
    repeatable: ClassVar[bool] = True
    group: str


class Restore(Record):
    """Write the version *sequence* back, with a number above *above*. It needs the turn.

    If the group has that version already, only its second area is repaired.
    """

    kind: ClassVar[str] = "restore"
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "change"
    group: str
    sequence: int
    above: int


class VersionsClient:
    """Methods raise VmError."""

    def __init__(self, client: LvmClient, group: str) -> None:
        self._request = client.request
        self._group = group

    async def saved(self) -> SavedVersions:
        result = await self._request(ListVersions(self._group))
        versions = tuple(Version(*fields) for fields in result["versions"])
        return SavedVersions._read(result | {"versions": versions})

    async def examine(self) -> Condition:
        result = await self._request(Examine(self._group))
        fields = result["on_device"]
        return Condition._read(result | {"on_device": Version(*fields) if fields else None})

    async def restore(self, sequence: int, above: int) -> GroupState:
        return GroupState._read(await self._request(Restore(self._group, sequence, above)))
