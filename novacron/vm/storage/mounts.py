"""Finds where file systems are mounted, and where they should be. All functions block."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from novacron.record import Record

MOUNTINFO = Path("/proc/self/mountinfo")
FSTAB = Path("/etc/fstab")
UNIT_DIRECTORIES = (Path("/etc/systemd/system"), Path("/run/systemd/system"))


class Mount(Record):
    parent_id: str
    device: str
    root: Path  # the directory of the file system that is shown at the mount point
    point: Path
    type: str
    source: str
    options: tuple[str, ...]  # of the file system


def _read_mounts() -> dict[str, Mount]:
    mounts: dict[str, Mount] = {}
    for line in _read_file_lines(MOUNTINFO):
        id, parent_id, device, root, point, *rest = line.split(" ")
        type, source, options = [*rest[rest.index("-") + 1 :], "", ""][:3]
        paths = unescape_mount_path(root), unescape_mount_path(point)
        mounts[id] = Mount(parent_id, device, *paths, type, source, tuple(options.split(",")))
    return mounts


def mount_of(directory: Path) -> Mount | None:
    """Return the mount that contains *directory*; None if unknown."""
    real = Path(os.path.realpath(directory))
    # A later mount hides an earlier one at the same point.
    by_point = {mount.point: mount for mount in _read_mounts().values()}
    return next((by_point[path] for path in (real, *real.parents) if path in by_point), None)


def file_system_of(directory: Path) -> str:
    """Return the type of the file system that contains *directory*; empty if unknown."""
    return mount.type if (mount := mount_of(directory)) else ""


def mount_points() -> set[Path]:
    """Return the host's mount points, except the self-binds of systemd's ``ReadWritePaths=``."""
    mounts = _read_mounts()
    return {
        mount.point
        for mount in mounts.values()
        if mount.type != "autofs"
        and not _is_bind_mount_onto_itself(mount, mounts.get(mount.parent_id))
    }


def mount_point_of(directory: Path) -> Path | None:
    """Return the mount point that contains *directory*; None for the root file system."""
    real, mounted = Path(os.path.realpath(directory)), mount_points()
    return next((path for path in (real, *real.parents)[:-1] if path in mounted), None)


def missing_mount(directory: Path) -> tuple[Path, Path] | None:
    """Return a declared but unmounted mount point of *directory*, and the file declaring it."""
    real, mounted = Path(os.path.realpath(directory)), mount_points()
    above = {directory, *directory.parents, real, *real.parents} - {Path("/")}
    for point, declared_in in _mounts_in_fstab_and_systemd():
        if point in above and Path(os.path.realpath(point)) not in mounted:
            return point, declared_in
    return None


def _mounts_in_fstab_and_systemd() -> Iterator[tuple[Path, Path]]:
    """Yield each mount point in fstab and systemd mount units, with the declaring file."""
    for line in _read_file_lines(FSTAB):
        fields = line.split()
        if len(fields) >= 2 and not fields[0].startswith("#"):
            yield unescape_mount_path(fields[1]), FSTAB
    for directory in UNIT_DIRECTORIES:
        for unit in directory.glob("*.mount"):
            for line in _read_file_lines(unit):
                if where := re.fullmatch(r"\s*Where\s*=\s*(.+?)\s*", line):
                    yield Path(where[1].replace("%%", "%")), unit


def _is_bind_mount_onto_itself(mount: Mount, parent: Mount | None) -> bool:
    return (
        parent is not None
        and parent.device == mount.device
        and mount.point.is_relative_to(parent.point)
        and mount.root == parent.root / mount.point.relative_to(parent.point)
    )


def _read_file_lines(path: Path) -> list[str]:
    with contextlib.suppress(OSError):
        return [line for line in path.read_text(errors="surrogateescape").split("\n") if line]
    return []


def unescape_mount_path(field: str) -> Path:
    return Path(re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), field))
