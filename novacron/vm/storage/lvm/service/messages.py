"""The protocol between the node and the LVM service.

It has the packets of the network service, and begins with a greeting from the service. A client
that has not been greeted has sent nothing, so it can connect again without repeating a change.

A request is a record with a ``kind``. It may also declare:

- ``seconds``, how long the client waits;
- ``repeatable``, whether the client may send it again after a lost connection;
- ``lane``. The service bounds the requests of each group and lane, so that those which wait for a
  hung array crowd out no others.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, ClassVar

from novacron.errors import NovaCronError
from novacron.record import Record
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.privileged.packets import encode_error

UNIT = "novacron-lvm.service"
SOCKET_UNIT = "novacron-lvm.socket"
GREETING = b'{"result": {}}'

EXTENT_BYTES = 4 * 1024**2
MAX_VOLUMES = 10_000
"""In one group, the freed ones included."""
MAX_TAGS = 16
MAX_TAG_BYTES = 2048
"""For all tags of a volume together, as they are stored."""
MAX_MAPPED_AT_ONCE = 256
MAX_CHANGED_AT_ONCE = 1024
READ_SECONDS = 30.0
CHANGE_SECONDS = 120.0


class LockedOutError(VmUnavailableError):
    """The array rejects this host's writes with a reservation conflict."""


class GroupAbsentError(VmUnavailableError):
    """No device of this host holds the group."""


class GroupDamagedError(VmUnavailableError):
    """The group's device is there, but its label or its first metadata area is not."""


class Status(Record):
    version: str
    missing: tuple[str, ...] = ()
    """What the host lacks, of lvm2, wipefs and device-mapper."""


class DeviceReport(Record):
    device: str
    size_bytes: int
    sector_bytes: int
    multipath: bool
    wwid: str
    damaged_group: str | None
    """The UUID of a group of which the device has remains, or which this host last read from it."""
    has_remains: bool
    group: str | None
    """The UUID of the NovaCron group that the device holds."""
    obstacle: str
    """Why the device cannot be used; empty if it is blank or holds a NovaCron group."""
    remedy: str


class GroupState(Record):
    uuid: str
    name: str
    sequence: int
    """Rises with each change of the metadata, on whichever host."""
    device: str
    multipath: bool
    sector_bytes: int
    extent_bytes: int
    size_bytes: int
    """What volumes can take in all."""
    free_bytes: int
    freed_bytes: int
    """What becomes free once it is wiped."""
    device_bytes: int
    """The device's size as this host sees it."""
    growable_bytes: int
    """What the group would gain by growing to that size."""
    volume_count: int
    labels: dict[str, str]


class Volume(Record):
    name: str
    size_bytes: int
    tags: dict[str, str]
    wiper: str | None = None
    """For a freed volume, the only host that may wipe and remove it."""


class Listing(Record):
    state: GroupState
    volumes: Mapping[str, Volume]


class Activity(Record):
    """What this host may still write to a group, apart from its guests."""

    changing: bool
    wiping: bool


class Ping(Record):
    kind: ClassVar[str] = "ping"
    repeatable: ClassVar[bool] = True
    lane: ClassVar[str] = "health"


class ReadActivity(Record):
    kind: ClassVar[str] = "read_activity"
    repeatable: ClassVar[bool] = True
    lane: ClassVar[str] = "health"
    group: str


class Inspect(Record):
    kind: ClassVar[str] = "inspect"
    repeatable: ClassVar[bool] = True
    device: str


class ReadState(Record):
    kind: ClassVar[str] = "read_state"
    repeatable: ClassVar[bool] = True
    group: str


class ListVolumes(Record):
    """A request for the state, and for the volumes that have changed since the version *known*."""

    kind: ClassVar[str] = "list_volumes"
    repeatable: ClassVar[bool] = True
    group: str
    known: str


class Rescan(Record):
    kind: ClassVar[str] = "rescan"
    repeatable: ClassVar[bool] = True
    seconds: ClassVar[float] = CHANGE_SECONDS
    group: str


class Map(Record):
    kind: ClassVar[str] = "map"
    repeatable: ClassVar[bool] = True
    group: str
    names: list[str]


class Unmap(Record):
    kind: ClassVar[str] = "unmap"
    repeatable: ClassVar[bool] = True
    lane: ClassVar[str] = "mappings"
    group: str
    names: list[str] | None


class ListMapped(Record):
    kind: ClassVar[str] = "list_mapped"
    repeatable: ClassVar[bool] = True
    lane: ClassVar[str] = "mappings"
    group: str


class Wipe(Record):
    kind: ClassVar[str] = "wipe"
    repeatable: ClassVar[bool] = True
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "wipe"
    group: str
    name: str
    wiper: str


class MakeGroup(Record):
    kind: ClassVar[str] = "make_group"
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "change"
    device: str
    labels: dict[str, str]


class LabelGroup(Record):
    kind: ClassVar[str] = "label_group"
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "change"
    group: str
    labels: dict[str, str]
    if_sequence: int | None


class GrowGroup(Record):
    kind: ClassVar[str] = "grow_group"
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "change"
    group: str
    device_bytes: int | None


class RemoveGroup(Record):
    kind: ClassVar[str] = "remove_group"
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "change"
    group: str


class Create(Record):
    kind: ClassVar[str] = "create"
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "change"
    group: str
    size_bytes: int
    tags: dict[str, str]
    if_sequence: int | None


class Grow(Record):
    kind: ClassVar[str] = "grow"
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "change"
    group: str
    name: str
    size_bytes: int
    if_sequence: int | None


class Retag(Record):
    kind: ClassVar[str] = "retag"
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "change"
    group: str
    tags: dict[str, dict[str, str]]
    free: list[str]
    wiper: str
    if_sequence: int | None


class Remove(Record):
    kind: ClassVar[str] = "remove"
    seconds: ClassVar[float] = CHANGE_SECONDS
    lane: ClassVar[str] = "change"
    group: str
    names: list[str]
    wiper: str


_ERRORS: dict[str, type[VmError]] = {
    error.__name__: error
    for error in (
        GroupAbsentError,
        GroupDamagedError,
        LockedOutError,
        VmCapacityError,
        VmConflictError,
        VmInvalidError,
        VmNotFoundError,
        VmUnresponsiveError,
    )
}


def encode_request(request: Any) -> bytes:
    return json.dumps({"kind": request.kind, **request._asdict()}).encode()


def encode_error_response(error: NovaCronError) -> bytes:
    fields = encode_error(error) | {"class": type(error).__name__, "missing": error.missing}
    return json.dumps({"error": fields}).encode()


def decode_response(packet: bytes) -> dict[str, Any]:
    """Parse a response; return its result or raise its VmError. ValueError if malformed."""
    match json.loads(packet):
        case {"result": dict(result)}:
            return result
        case {"error": {"class": str(name), "what": what, "why": why, "remedy": remedy} as fields}:
            kind = _ERRORS.get(name, VmUnavailableError)
            raise kind(what, why=why, remedy=remedy, missing=fields.get("missing"))
    raise ValueError("malformed response: neither a result nor an error")
