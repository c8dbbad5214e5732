"""The reader's frames, as ``guest/file_reader/reader.h`` defines them. Nothing here does I/O.

A guest's file system can take over the reader's kernel, so every parser expects hostile bytes.
"""

from __future__ import annotations

import enum
import re
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from novacron.vm.file_reader.entries import Entry, FilePath, Kind, Volume, is_name, printable

VERSION: Final = 1
MAX_FRAME_BYTES: Final = 256 * 1024
MAX_RESPONSE_BYTES: Final = 2 * 1024 * 1024
MAX_RESPONSE_FRAMES: Final = 4096
MAX_PATH_BYTES: Final = 32 * 1024
MAX_TARGET_BYTES: Final = 4096
MAX_TEXT_BYTES: Final = 400
MAX_PAGE_ENTRIES: Final = 1000
MAX_DOWNLOADS: Final = 16
LAST_SECOND: Final = 253_370_764_799
"""The end of the year 9998, which is a valid date in every time zone."""

HEADER: Final = struct.Struct("<IIB")
"""The payload's length, the request's number, and the type."""
ARGUMENTS: Final = struct.Struct("<HHH")
"""The volume, a page's size or a download's slot, and the length of the cursor before the path."""
VOLUME: Final = struct.Struct("<QHHB16sH")
"""The size, disk, partition, obstacle, file system, and the length of the LV's name before the label."""
ENTRY: Final = struct.Struct("<HBBHIIQqH")
"""The depth, kind, problem, mode, uid, gid, size, time, and the length of the name before the rest."""
NUMBER: Final = struct.Struct("<Q")
END: Final = struct.Struct("<Q?")
"""A folder's number of entries, and whether more is to come."""


class Request(enum.IntEnum):
    VOLUMES = 1
    STAT = 2
    LIST = 3
    OPEN = 4
    NEXT = 5


class Reply(enum.IntEnum):
    HELLO = 1
    WORKING = 2
    VOLUME = 3
    ENTRY = 4
    DATA = 5
    HOLE = 6
    END = 7
    FAILED = 8


class Problem(enum.IntEnum):
    NONE = 0
    NOT_FOUND = 1
    NOT_A_FOLDER = 2
    DAMAGED = 3
    CANNOT_MOUNT = 4
    ENCRYPTED = 5
    DEDUPLICATED = 6
    REPARSE_POINT = 7
    TOO_DEEP = 8
    TOO_MANY = 9


REASONS: Final = {
    Problem.NOT_FOUND: "it does not exist",
    Problem.NOT_A_FOLDER: "a part of the path is not a folder, and links are not followed",
    Problem.DAMAGED: "the file system is damaged, or its disk could not be read",
    Problem.CANNOT_MOUNT: "the file system is damaged, or newer than the file reader's kernel",
    Problem.ENCRYPTED: "the file system has encrypted it",
    Problem.DEDUPLICATED: "it is a deduplicated NTFS file, which only Windows Server can read",
    Problem.REPARSE_POINT: "it is an NTFS reparse point, as of OneDrive, that only Windows can read",
    Problem.TOO_DEEP: "it is more than 256 folders deep",
    Problem.TOO_MANY: "the folder has more than 2,000,000 entries, or 64 MiB of names",
}
_READABLE: Final = frozenset({"ext4", "xfs", "btrfs", "ntfs", "fat", "exfat"})
_REFUSALS: Final = {
    "luks": "it is encrypted with LUKS",
    "bitlocker": "it is encrypted with BitLocker",
    "refs": "it has ReFS, which only Windows can read",
    "swap": "it is swap space, which has no files",
    "raid": "it is a member of a Linux software RAID",
    "lvm": "it is a physical volume of LVM in which no logical volume was found",
    "unknown": "it has no file system that the file reader knows",
}
_OBSTACLES: Final = {
    1: "a disk of this logical volume is missing",
    2: "LVM could not activate this logical volume",
    3: "its first sectors could not be read",
    4: "it is a copy of another Btrfs volume, and has the same UUID",
}
_KINDS: Final = dict(enumerate((Kind.FILE, Kind.FOLDER, Kind.LINK, Kind.SPECIAL, Kind.UNREADABLE)))
_MODE_HAS_HOLES: Final = 0x8000
_LINK_ID: Final = re.compile(rb"[0-9a-f]{1,32}")
_LOGICAL_VOLUME: Final = re.compile(rb"[\w+.-]{1,127}:[\w+.-]{1,127}")


class ProtocolError(Exception):
    """The reader sent what no sound reader sends. The message never quotes it."""


@dataclass(frozen=True, slots=True)
class Frame:
    request: int
    type: Reply
    payload: bytes


class FrameParser:
    """Cuts a byte stream into frames. It holds at most one frame and what was fed last."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes | bytearray) -> None:
        self._buffer += data

    def next_frame(self) -> Frame | None:
        """Return the next frame, or None if it is incomplete."""
        if len(self._buffer) < HEADER.size:
            return None
        length, request, number = HEADER.unpack_from(self._buffer)
        if length > MAX_FRAME_BYTES:
            raise ProtocolError("a frame is too long")
        try:
            reply = Reply(number)
        except ValueError:
            raise ProtocolError("a frame has an unknown type") from None
        end = HEADER.size + length
        if len(self._buffer) < end:
            return None
        payload = bytes(self._buffer[HEADER.size : end])
        del self._buffer[:end]
        return Frame(request, reply, payload)


def arguments(volume: int = 0, count: int = 0, path: FilePath = (), after: bytes = b"") -> bytes:
    """Return the payload of a request. Each name ends in NUL."""
    return (
        ARGUMENTS.pack(volume, count, len(after)) + after + b"".join(name + b"\0" for name in path)
    )


def _split(frame: Frame, expected: Reply, layout: struct.Struct) -> tuple[tuple[Any, ...], bytes]:
    if frame.type is not expected:
        raise ProtocolError(f"{frame.type.name} came in place of {expected.name}")
    if len(frame.payload) < layout.size:
        raise ProtocolError(f"{expected.name} is too short")
    return layout.unpack_from(frame.payload), frame.payload[layout.size :]


def parse_number(frame: Frame, expected: Reply) -> int:
    return int(_split(frame, expected, NUMBER)[0][0])


def parse_end(frame: Frame) -> tuple[int, bool]:
    (total, has_more), _ = _split(frame, Reply.END, END)
    if total >= 2**32:
        raise ProtocolError("a folder has an impossible size")
    return total, has_more


def _reason(number: int, detail: bytes) -> tuple[Problem, str]:
    if number not in REASONS:
        raise ProtocolError("a problem is unknown")
    problem, said = Problem(number), printable(detail[:MAX_TEXT_BYTES].strip())
    return problem, f"{REASONS[problem]} ({said})" if said else REASONS[problem]


def parse_failure(frame: Frame) -> tuple[Problem, str]:
    """Return the problem, and a clause that explains it."""
    (number,), detail = _split(frame, Reply.FAILED, NUMBER)
    return _reason(number, detail)


def parse_volume(frame: Frame, disk_names: Sequence[str]) -> Volume:
    fields, rest = _split(frame, Reply.VOLUME, VOLUME)
    size, disk, partition, obstacle, padded, name_length = fields
    name, label = rest[:name_length], rest[name_length:]
    file_system = padded.rstrip(b"\0").decode("latin-1")
    if file_system not in _READABLE and file_system not in _REFUSALS:
        raise ProtocolError("a file system is unknown")
    if (obstacle and obstacle not in _OBSTACLES) or size >= 2**63:
        raise ProtocolError("a volume has an impossible field")
    if _LOGICAL_VOLUME.fullmatch(name):
        volume_id = name.decode()
    elif not name and disk < len(disk_names):
        volume_id = disk_names[disk] + (f".part{partition}" if partition else "")
    else:
        raise ProtocolError("a volume has an impossible name")
    refusal = _OBSTACLES.get(obstacle) or _REFUSALS.get(file_system, "")
    return Volume(volume_id, file_system, printable(label[:MAX_TEXT_BYTES]), size, refusal)


def parse_entry(frame: Frame, *, named: bytes | None = None) -> tuple[int, Entry]:
    """Return an entry and its depth. The entry that was asked for by path is *named* by the host."""
    fields, rest = _split(frame, Reply.ENTRY, ENTRY)
    depth, number, problem, mode, uid, gid, size, modified, name_length = fields
    name, rest = rest[:name_length], rest[name_length:]
    if len(name) != name_length or (named is None and not is_name(name)):
        raise ProtocolError("an entry has an impossible name")
    kind = _KINDS.get(number)
    if kind is None or size >= 2**63 or (size and kind is not Kind.FILE):
        raise ProtocolError("an entry has an impossible kind or size")
    if kind is Kind.LINK and (not 0 < len(rest) <= MAX_TARGET_BYTES or b"\0" in rest):
        raise ProtocolError("a link has an impossible target")
    return depth, Entry(
        name=name if named is None else named,
        kind=kind,
        size_bytes=size,
        mode=mode & 0o7777,
        uid=uid,
        gid=gid,
        modified=min(max(modified, 0), LAST_SECOND),
        target=rest if kind is Kind.LINK else b"",
        problem=_reason(problem, rest)[1] if kind is Kind.UNREADABLE else "",
        has_holes=kind is Kind.FILE and bool(mode & _MODE_HAS_HOLES),
        link_id=int(rest, 16) if kind is Kind.FILE and _LINK_ID.fullmatch(rest) else 0,
    )
