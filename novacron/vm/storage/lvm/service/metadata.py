"""The text of LVM's metadata. The service parses it itself, since LVM's reports may repair it.

A repair is a write, and would race with the host whose turn it is.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from novacron.record import Record
from novacron.vm.storage.lvm.service import tags
from novacron.vm.storage.lvm.service.devices import SECTOR_BYTES
from novacron.vm.storage.lvm.service.messages import EXTENT_BYTES, Volume

VOLUME_NAME = re.compile(r"nc[0-9a-f]{24}")

_GROUP = re.compile(
    r"(?P<name>[\w+.-]+) \{\n(?P<head>.*?)\nphysical_volumes \{\n\n(?P<pvs>.*?)\n\}\n\}\n",
    re.DOTALL,
)
_VOLUMES = "\nlogical_volumes {\n\n"
_VOLUME_END = "\n}\n}\n"
_SETTING = re.compile(r"^(\w+) = (\"[^\"\n]*\"|\d+|\[[^\]]*\])", re.MULTILINE)
_SEGMENT = re.compile(r"^segment\d+ \{$", re.MULTILINE)
_TAGS = re.compile(r"^tags = \[[^\]]*\]$", re.MULTILINE)


class Run(Record):
    """Consecutive extents of the device."""

    first: int
    length: int


class Area(Record):
    """The bytes of the device in which LVM keeps a copy of the metadata."""

    offset: int
    length: int


class LogicalVolume(Record):
    name: str
    text: str
    stored_tags: Sequence[str]
    runs: Sequence[Run] | None
    """In the volume's order; None unless it is linear and on the group's device."""
    view: Volume | None
    """None unless the service has made it."""


class Metadata(Record):
    version: str
    """Differs with each change."""
    text: str
    name: str
    uuid: str
    sequence: int
    stored_tags: Sequence[str]
    device_uuid: str
    device_bytes: int
    """The size that the device had when the group last grew."""
    data_offset: int
    extent_count: int
    volumes: Mapping[str, LogicalVolume]
    views: Mapping[str, Volume]
    """The volumes that the service has made."""
    used: Sequence[Run]
    """The extents of all volumes, in ascending order."""
    freed_bytes: int
    alteration: str
    """What an operator has done that forbids changes; empty if nothing."""
    second_area: Area | None = None
    """As the device's label has it. Groups of release 290191266 and earlier have none."""

    @property
    def is_ours(self) -> bool:
        return tags.OURS in self.stored_tags

    def offset_of(self, extent: int) -> int:
        return self.data_offset + extent * EXTENT_BYTES


def parse(text: str, version: str, earlier: Metadata | None = None) -> Metadata:
    """Parse metadata, reusing the unchanged volumes of *earlier*. Raises ValueError."""
    found = _GROUP.match(text)
    if found is None:
        raise ValueError("it does not describe a volume group")
    try:
        head = _settings(found["head"])
        first_device, _, other_devices = found["pvs"].partition("\n}\n")
        device = _settings(first_device)
        volumes = _parse_volumes(text, found.end(), earlier.volumes if earlier else {})
        views = {name: volume.view for name, volume in volumes.items() if volume.view}
        alteration = ""
        if other_devices:
            alteration = "the group has more than one device"
        elif odd := [name for name, volume in volumes.items() if volume.runs is None]:
            alteration = f"its logical volume {odd[0]} is not linear"
        if tags.OURS in head.get("tags", ()) and head["extent_size"] * SECTOR_BYTES != EXTENT_BYTES:
            raise ValueError("its extent size has been changed")
        return Metadata(
            version=version,
            text=text,
            name=found["name"],
            uuid=head["id"],
            sequence=head["seqno"],
            stored_tags=head.get("tags", []),
            device_uuid=device["id"],
            device_bytes=device["dev_size"] * SECTOR_BYTES,
            data_offset=device["pe_start"] * SECTOR_BYTES,
            extent_count=device["pe_count"],
            volumes=volumes,
            views=views,
            used=_joined(run for volume in volumes.values() for run in volume.runs or ()),
            freed_bytes=sum(view.size_bytes for view in views.values() if view.wiper is not None),
            alteration=alteration,
        )
    except (KeyError, TypeError) as exc:
        raise ValueError(f"a setting is missing or malformed: {exc}") from exc


def with_tags(metadata: Metadata, new: Mapping[str, Sequence[str]]) -> str:
    """Return the text with other tags on some of the service's volumes, and no other difference."""
    parts, position = [], 0
    for name, volume in metadata.volumes.items():
        if name in new:
            start = metadata.text.index(volume.text, position)
            retagged = _TAGS.sub(f"tags = {json.dumps(list(new[name]))}", volume.text, count=1)
            parts += [metadata.text[position:start], retagged]
            position = start + len(volume.text)
    return "".join([*parts, metadata.text[position:]])


def with_settings(metadata: Metadata, **numbers: int) -> str:
    """Return the text with other values for settings of the group or of its device."""
    text = metadata.text
    for key, number in numbers.items():
        text = re.sub(rf"(?m)^{key} = \d+$", f"{key} = {number}", text, count=1)
    return text


def _joined(runs: Iterable[Run]) -> list[Run]:
    joined: list[list[int]] = []
    for first, length in sorted(runs):
        if joined and sum(joined[-1]) == first:
            joined[-1][1] += length
        else:
            joined.append([first, length])
    return [Run(first, length) for first, length in joined]


def _parse_volumes(
    text: str, position: int, earlier: Mapping[str, LogicalVolume]
) -> dict[str, LogicalVolume]:
    volumes: dict[str, LogicalVolume] = {}
    if not text.startswith(_VOLUMES, position):
        # To overlook a volume would be to take its extents for free.
        if "logical_volumes {" in text:
            raise ValueError("its logical volumes are not where LVM puts them")
        return volumes
    position += len(_VOLUMES)
    while not text.startswith("}", position):
        end = text.index(_VOLUME_END, position) + len(_VOLUME_END)
        block = text[position:end]
        name = block[: block.index(" {\n")].strip()
        known = earlier.get(name)
        volumes[name] = known if known and known.text == block else _parse_volume(name, block)
        position = end + text.startswith("\n", end)
    if text.find("\nsegment_count = ", position) >= 0:
        raise ValueError("a logical volume follows the end of their list")
    return volumes


def _parse_volume(name: str, block: str) -> LogicalVolume:
    head, *segments = map(_settings, _SEGMENT.split(block))
    if head["segment_count"] != len(segments):
        raise ValueError(f"the segments of {name} are incomplete")
    stored = head.get("tags", [])
    runs, count = [], 0
    for segment in segments:
        match segment:
            case {"type": "striped", "stripes": ["pv0", int(first)], "start_extent": start} if (
                start == count
            ):
                runs.append(Run(first, segment["extent_count"]))
                count += segment["extent_count"]
            case _:
                return LogicalVolume(name, block, stored, None, None)
    view = None
    if tags.OURS in stored and VOLUME_NAME.fullmatch(name):
        view = Volume(name, count * EXTENT_BYTES, tags.decode(stored), tags.wiper_of(stored))
    return LogicalVolume(name, block, stored, runs, view)


def _settings(text: str) -> dict[str, Any]:
    return {key: json.loads(value) for key, value in _SETTING.findall(text)}
