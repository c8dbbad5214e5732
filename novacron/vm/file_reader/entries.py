"""What the reader finds on a guest's disks. Names are bytes, since file systems have no encoding."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Final, TypeAlias

MAX_NAME_BYTES: Final = 1024
"""NTFS and FAT allow 255 characters, which take up to 765 bytes in UTF-8."""
MAX_DEPTH: Final = 256

FilePath: TypeAlias = tuple[bytes, ...]
"""The names from a volume's root downwards. The root is the empty tuple."""


class Kind(enum.StrEnum):
    FILE = "file"
    FOLDER = "folder"
    LINK = "link"
    SPECIAL = "special"
    """A device, FIFO or socket. It has no content."""
    UNREADABLE = "unreadable"
    """A damaged or deduplicated entry, for example. :attr:`Entry.problem` says which."""


@dataclass(frozen=True, slots=True)
class Volume:
    """A disk, partition or logical volume."""

    id: str
    """``DISK``, ``DISK.partN`` or ``VG:LV``. The same disks always give the same ids."""
    file_system: str
    """Such as ext4, xfs, btrfs, ntfs, fat, exfat, luks, bitlocker, refs, swap or unknown."""
    label: str
    size_bytes: int
    refusal: str = ""
    """Why its files cannot be read, or empty if they can."""


@dataclass(frozen=True, slots=True)
class Entry:
    name: bytes
    """Never ``.`` or ``..``, and without ``/`` and NUL. Only that of a volume's root is empty."""
    kind: Kind
    size_bytes: int
    """Zero for all but files."""
    mode: int
    """The permission bits, with set-user-ID, set-group-ID and sticky."""
    uid: int
    gid: int
    modified: int
    """Seconds since 1970, clamped to the years 1970 to 9998."""
    target: bytes = b""
    """Where a link points. It is the guest's text, and may point anywhere."""
    problem: str = ""
    has_holes: bool = False
    """Whether a file takes less space than its size. It is only a hint."""
    link_id: int = 0
    """The same for the hard links of one file in a volume; 0 if it has a single name."""


@dataclass(frozen=True, slots=True)
class Page:
    entries: tuple[Entry, ...]
    """In the order of their names' bytes."""
    total: int
    """How many entries the whole folder has."""
    next_after: bytes | None
    """The cursor of the next page, which any reader of the same disks accepts. None at the end."""


@dataclass(frozen=True, slots=True)
class Member:
    """An entry of a download. A file's content follows it, as bytes and holes."""

    path: FilePath
    """Below the downloaded folder. Each parent came earlier as a folder, and no path comes twice."""
    entry: Entry


@dataclass(frozen=True, slots=True)
class Hole:
    """A run of zeros in a file."""

    size_bytes: int


Piece: TypeAlias = Member | Hole | bytes


def is_name(name: bytes) -> bool:
    return (
        0 < len(name) <= MAX_NAME_BYTES
        and name not in (b".", b"..")
        and b"/" not in name
        and b"\0" not in name
    )


def printable(raw: bytes) -> str:
    """Return a guest's bytes as one line of text, with escapes for all that a terminal acts on."""
    text = raw.decode(errors="backslashreplace")
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


def shown(path: FilePath) -> str:
    return printable(b"/" + b"/".join(path))
