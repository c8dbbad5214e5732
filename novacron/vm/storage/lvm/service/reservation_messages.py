"""The requests about a group's paths and SCSI reservations, and the node's client for them."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final, Literal

from novacron.record import Record

if TYPE_CHECKING:
    from novacron.vm.storage.lvm.service.client import LvmClient

REGISTRANTS_ONLY: Final = 5
"""The type of reservation: write exclusive, registrants only."""
HOST_SHIFT: Final = 16
"""A key has its host's tag above that many bits."""
ARRAY_SECONDS: Final = 90.0
NO_RESERVATIONS: Final = "the array has no SCSI-3 persistent reservations"
NONE_ON_PATH: Final = "the array offers no SCSI-3 persistent reservations on it"
IN_TRANSITION: Final = "the array is changing the state of the path"
"""Like the one above, a fault of a path."""

WriteResult = Literal["written", "refused", "standby"]


class PathView(Record):
    name: str
    fault: str = ""
    """Why the path does not work; empty if it does."""
    key: int = 0
    """The key under which the path is registered, if it is this host's and was asked for."""
    session: str = ""
    """Differs after a new login."""
    wwid: str = ""
    """Of the LUN to which the path leads; empty if the array has not said."""


class ArrayView(Record):
    paths: tuple[PathView, ...]
    no_reservations: str = ""
    """Why the device has no persistent reservations."""
    keys: tuple[int, ...] = ()
    """One for each registered path of any host."""
    reservation_type: int = 0
    """0 if there is no reservation, so that every host can write."""
    is_persistent: bool = False
    """Whether the array keeps the registrations through a power loss."""
    multipath: str = ""
    """The kernel's name of the multipath device, if the paths have one."""

    @property
    def working_paths(self) -> list[PathView]:
        return [path for path in self.paths if not path.fault]

    @property
    def wwids(self) -> set[str]:
        return {path.wwid for path in self.paths if path.wwid}

    def keys_of(self, tag: int) -> list[int]:
        return sorted({key for key in self.keys if key >> HOST_SHIFT == tag})


class Survey(Record):
    """With a host's *tag*, it also tries which of that host's keys each path holds."""

    kind: ClassVar[str] = "survey_paths"
    repeatable: ClassVar[bool] = True
    seconds: ClassVar[float] = ARRAY_SECONDS
    lane: ClassVar[str] = "paths"
    group: str
    tag: int


class ReadUnfinished(Record):
    kind: ClassVar[str] = "read_unfinished"
    repeatable: ClassVar[bool] = True
    lane: ClassVar[str] = "health"
    group: str


class Unfinished(Record):
    """What may still reach the array from this host's service."""

    changing: bool = False
    wiping: bool = False
    registering: bool = False


class Register(Record):
    """Give each working path, or only *path*, the *key*. 0 unregisters.

    A path that has a key must have one of *replaces*.
    """

    kind: ClassVar[str] = "register_paths"
    seconds: ClassVar[float] = ARRAY_SECONDS
    lane: ClassVar[str] = "reservations"
    group: str
    key: int
    replaces: list[int]
    path: str


class ReplaceKey(Record):
    """Give a *path* the key *new* if it has the key *old*. So it never registers a path."""

    kind: ClassVar[str] = "replace_key"
    seconds: ClassVar[float] = ARRAY_SECONDS
    lane: ClassVar[str] = "reservations"
    group: str
    old: int
    new: int
    path: str


class Preempt(Record):
    """Reserve the device unless it is, and remove the *victims*, on a path that holds *key*."""

    kind: ClassVar[str] = "preempt_keys"
    seconds: ClassVar[float] = ARRAY_SECONDS
    lane: ClassVar[str] = "reservations"
    group: str
    key: int
    victims: list[int]


class TryWrite(Record):
    """Write the device's first block back as it is, through one path. It needs the turn."""

    kind: ClassVar[str] = "try_write"
    seconds: ClassVar[float] = ARRAY_SECONDS
    lane: ClassVar[str] = "reservations"
    group: str
    path: str


class ArrayClient:
    """One group's array, as the node reaches it through the service. Methods raise VmError."""

    def __init__(self, client: LvmClient, group: str) -> None:
        self._request = client.request
        self._group = group

    async def survey(self, tag: int = 0) -> ArrayView:
        result = await self._request(Survey(self._group, tag))
        paths = tuple(PathView._read(fields) for fields in result["paths"])
        return ArrayView._read(result | {"paths": paths, "keys": tuple(result["keys"])})

    async def unfinished(self) -> Unfinished:
        return Unfinished._read(await self._request(ReadUnfinished(self._group)))

    async def register(self, key: int, replaces: list[int], path: str = "") -> None:
        await self._request(Register(self._group, key, replaces, path))

    async def replace_key(self, old: int, new: int, path: str) -> bool:
        return bool((await self._request(ReplaceKey(self._group, old, new, path)))["replaced"])

    async def preempt(self, key: int, victims: list[int]) -> None:
        await self._request(Preempt(self._group, key, victims))

    async def try_write(self, path: str) -> WriteResult:
        result: WriteResult = (await self._request(TryWrite(self._group, path)))["result"]
        return result
