"""The kernel's table of mounts, as proc_pid_mountinfo(5) describes it."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import Final

from novacron.record import Record

MOUNTINFO = "/proc/self/mountinfo"
_FIXED_FIELDS: Final = 6
"""Any number of optional fields follows these, and then a dash."""


class Mount(Record):
    id: str
    parent_id: str
    device: str  # as major:minor
    root: str  # the directory of the file system that is shown at the mount point
    point: str
    type: str
    source: str  # with the kernel's escapes, as the stored reports of lock tests have it
    options: tuple[str, ...]
    """Options of the file system, not of this mount. The first is ``ro`` or ``rw``."""


def read_mounts() -> list[Mount]:
    """Return the mounts that this process sees. Blocks; raises OSError."""
    with open(MOUNTINFO, "rb") as file:
        return parse_mountinfo(os.fsdecode(file.read()))


def parse_mountinfo(text: str) -> list[Mount]:
    """Return the mounts in the table's order, and skip malformed lines."""
    mounts = []
    # The kernel escapes only its own separators. A path may contain other white space.
    for line in text.split("\n"):
        fields = line.split(" ")
        if "-" not in fields[_FIXED_FIELDS:-2]:
            continue
        id, parent_id, device, root, point = fields[:5]
        type, source, options = [*fields[fields.index("-", _FIXED_FIELDS) + 1 :], ""][:3]
        mounts.append(
            Mount(
                id,
                parent_id,
                device,
                unescape(root),
                unescape(point),
                type,
                source,
                tuple(options.split(",")),
            )
        )
    return mounts


def mount_containing(path: str, mounts: Iterable[Mount]) -> Mount | None:
    """Return the innermost mount that contains the absolute, resolved *path*."""
    best: Mount | None = None
    for mount in mounts:
        is_inside = mount.point in ("/", path) or path.startswith(mount.point + "/")
        # A later mount hides an earlier one at the same point.
        if is_inside and (best is None or len(mount.point) >= len(best.point)):
            best = mount
    return best


def unescape(field: str) -> str:
    """Decode the octal escapes in a field of mountinfo, mountstats or fstab."""
    if "\\" not in field:
        return field
    return re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), field)
