"""Finds the committed metadata on a physical volume, by LVM's on-disk format. Never writes."""

from __future__ import annotations

import contextlib
import itertools
import secrets
import string
import struct
import zlib
from collections.abc import Iterable

from novacron.record import Record
from novacron.vm.storage.lvm.service import direct_io, metadata
from novacron.vm.storage.lvm.service.messages import EXTENT_BYTES
from novacron.vm.storage.lvm.service.metadata import Area, Metadata

HEAD_BYTES = 8192
"""Holds the label and the header of the first metadata area."""
AREA_BYTES = 127 * 1024**2
"""LVM needs room for two copies; 10,000 volumes with the longest tags take 26 MiB."""
SMALL_AREA_BYTES = 63 * 1024**2
SMALL_DEVICE_BYTES = 16 * 1024**3

SECTOR = 512
LABEL = struct.Struct("<8sQII8s")  # magic, sector, checksum, offset of the header, type
FIRST_AREA_OFFSET = 4096
AREA = struct.Struct("<I16sIQQQQI")  # checksum, magic, version, start, size; then the text's place
AREA_MAGIC = b" LVM2 x[5A%r0N*>"

_OUR_UUIDS = "NovaCron"
_UUID_AND_SIZE_BYTES = 40
_ATTEMPTS = 3


class Content(Record):
    is_ours: bool = False
    """Whether the service has labelled the device, or had begun to."""
    group: Metadata | None = None


class _Header(Record):
    area: Area
    text_offset: int
    text_bytes: int
    """0 while the area has no group."""
    text_checksum: int


def new_uuid() -> str:
    """Return a UUID by which the service knows its physical volume before that has a group."""
    letters = string.ascii_letters + string.digits
    return _OUR_UUIDS + "".join(secrets.choice(letters) for _ in range(32 - len(_OUR_UUIDS)))


def area_bytes_for(device_bytes: int) -> int:
    """Return the size of both metadata areas of a new group."""
    return SMALL_AREA_BYTES if device_bytes < SMALL_DEVICE_BYTES else AREA_BYTES


def area_at_end(device_bytes: int, area_bytes: int) -> Area:
    """Return where LVM puts a second area of at least *area_bytes*."""
    offset = (device_bytes - area_bytes) // EXTENT_BYTES * EXTENT_BYTES
    return Area(offset, device_bytes - offset)


def layout_for(found: Metadata, device_bytes: int) -> tuple[int, Area | None]:
    """Return the number of extents and the second area of a group that has grown to that size."""
    if found.second_area is None:
        return (device_bytes - found.data_offset) // EXTENT_BYTES, None
    area = area_at_end(device_bytes, min(found.data_offset - 1024**2, AREA_BYTES))
    return (area.offset - found.data_offset) // EXTENT_BYTES, area


def read(descriptor: int, earlier: Metadata | None = None) -> Content:
    """Read a device's label and first area; one small read if it still holds *earlier*.

    Raises OSError, or ValueError if the metadata is damaged.
    """
    for _ in range(_ATTEMPTS - 1):
        try:
            return _read_once(descriptor, earlier)
        except ValueError:
            continue  # another host may have been writing
    return _read_once(descriptor, earlier)


def _read_once(descriptor: int, earlier: Metadata | None) -> Content:
    head = direct_io.read(descriptor, 0, HEAD_BYTES).ljust(HEAD_BYTES, b"\0")
    label = head[SECTOR : 2 * SECTOR]
    sector = head[FIRST_AREA_OFFSET : FIRST_AREA_OFFSET + SECTOR]
    magic, _, label_checksum, uuid_offset, _ = LABEL.unpack_from(label)
    header = _parse_header(sector, FIRST_AREA_OFFSET)
    if magic != b"LABELONE":
        # pvcreate writes the area's header first. LVM's own default area is far smaller.
        begun = header is not None and header.area.length >= SMALL_AREA_BYTES
        is_empty = header is not None and not header.text_bytes
        return Content(begun and is_empty and direct_io.is_zero(head.replace(sector, b"")))
    if not label.startswith(_OUR_UUIDS.encode(), uuid_offset):
        return Content()
    if label_checksum != checksum(label[20:]) or header is None:
        raise ValueError("a header has a wrong checksum")
    if not header.text_bytes:
        return Content(True)
    second = _second_area(label[uuid_offset + _UUID_AND_SIZE_BYTES :])
    if earlier is not None and earlier.version == _version(header, second):
        return Content(True, earlier)
    return Content(True, _parse(descriptor, header, second, earlier))


def has_our_label(descriptor: int) -> bool:
    """Return whether the label, intact or not, is one of the service. Raises OSError."""
    return direct_io.read(descriptor, SECTOR, SECTOR).startswith(_OUR_UUIDS.encode(), LABEL.size)


def has_text(descriptor: int, area: Area, text: str) -> bool:
    """Return whether an area is intact, and has committed that *text*. Raises OSError."""
    header = _read_header(descriptor, area.offset)
    with contextlib.suppress(ValueError):
        return header is not None and header.area == area and _text(descriptor, header) == text
    return False


def surviving(descriptor: int, device_bytes: int, known: Iterable[Area] = ()) -> Metadata | None:
    """Return the newest of our metadata that an area has committed, without the label's help.

    A second area is at the device's end, unless that has grown; then it may be a *known* one.
    Raises OSError.
    """
    ends = (area_at_end(device_bytes, size) for size in (AREA_BYTES, SMALL_AREA_BYTES))
    places = {area.offset for area in ends}
    for area in known:
        # Release 290191266 grew a group with pvresize, which keeps the area's length.
        places |= {area.offset, device_bytes - area.length}
    offsets = sorted(
        (one for one in places if FIRST_AREA_OFFSET < one < device_bytes), reverse=True
    )
    headers = [one for offset in offsets if (one := _read_header(descriptor, offset))]
    first = _read_header(descriptor, FIRST_AREA_OFFSET)
    copies = []
    for header in filter(None, (*headers, first)):
        with contextlib.suppress(ValueError):
            found = _parse(descriptor, header, None, None)
            end = found.offset_of(found.extent_count)
            if found.is_ours and end <= device_bytes:
                beyond = (one.area for one in (header, *headers) if one.area.offset >= end)
                copies.append(found._replace(second_area=next(beyond, None)))
    return max(copies, key=lambda one: one.sequence, default=None)


def _second_area(lists: bytes) -> Area | None:
    """A label lists the data areas and then the metadata areas, and ends each list with zeros."""
    entries = itertools.starmap(Area, struct.iter_unpack("<QQ", lists[: len(lists) // 16 * 16]))
    list(itertools.takewhile(any, entries))
    areas = list(itertools.takewhile(any, entries))
    return areas[1] if len(areas) > 1 else None


def _read_header(descriptor: int, offset: int) -> _Header | None:
    return _parse_header(direct_io.read(descriptor, offset, SECTOR).ljust(SECTOR, b"\0"), offset)


def _parse_header(sector: bytes, offset: int) -> _Header | None:
    stated, magic, _, start, length, *text = AREA.unpack_from(sector)
    if (magic, start, stated) != (AREA_MAGIC, offset, checksum(sector[4:])):
        return None
    return _Header(Area(start, length), *text)


def _version(header: _Header, second: Area | None) -> str:
    place = second.offset if second else 0
    return f"{header.text_offset}-{header.text_bytes}-{header.text_checksum}-{place}"


def _parse(
    descriptor: int, header: _Header, second: Area | None, earlier: Metadata | None
) -> Metadata:
    found = metadata.parse(_text(descriptor, header), _version(header, second), earlier)
    return found._replace(second_area=second)


def _text(descriptor: int, header: _Header) -> str:
    area, offset, size = header.area, header.text_offset, header.text_bytes
    if not offset < area.length <= 2 * AREA_BYTES or not 0 < size <= area.length:
        raise ValueError("the text lies outside its area")
    text = direct_io.read(descriptor, area.offset + offset, min(size, area.length - offset))
    if len(text) < size:  # the area is a ring
        text += direct_io.read(descriptor, area.offset + SECTOR, size - len(text))
    if header.text_checksum != checksum(text):
        raise ValueError("the text has a wrong checksum")
    return text.rstrip(b"\0").decode("latin-1")


def checksum(data: bytes) -> int:
    return zlib.crc32(data, 0xF597A6CF ^ 0xFFFFFFFF) ^ 0xFFFFFFFF
