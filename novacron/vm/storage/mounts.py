"""Finds where file systems are mounted, and where they should be. All functions block."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from novacron.system.mountinfo import Mount, mount_containing, read_mounts, unescape

FSTAB = Path("/etc/fstab")
UNIT_DIRECTORIES = (Path("/etc/systemd/system"), Path("/run/systemd/system"))


def _read_mounts() -> list[Mount]:
    with contextlib.suppress(OSError):
        return read_mounts()
    return []


def mount_of(directory: Path) -> Mount | None:
    """Return the mount that contains *directory*; None if unknown."""
    return mount_containing(os.path.realpath(directory), _read_mounts())


def file_system_of(directory: Path) -> str:
    """Return the type of the file system that contains *directory*; empty if unknown."""
    return mount.type if (mount := mount_of(directory)) else ""


def mount_points() -> set[Path]:
    """Return the host's mount points, except the self-binds of systemd's ``ReadWritePaths=``."""
    mounts = {mount.id: mount for mount in _read_mounts()}
    return {
        Path(mount.point)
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
            yield Path(unescape(fields[1])), FSTAB
    for directory in UNIT_DIRECTORIES:
        for unit in directory.glob("*.mount"):
            for line in _read_file_lines(unit):
                if where := re.fullmatch(r"\s*Where\s*=\s*(.+?)\s*", line):
                    yield Path(where[1].replace("%%", "%")), unit


def _is_bind_mount_onto_itself(mount: Mount, parent: Mount | None) -> bool:
    point = Path(mount.point)
    return (
        parent is not None
        and parent.device == mount.device
        and point.is_relative_to(parent.point)
        and Path(mount.root) == parent.root / point.relative_to(parent.point)
    )


def _read_file_lines(path: Path) -> list[str]:
    with contextlib.suppress(OSError):
        return [line for line in path.read_text(errors="surrogateescape").split("\n") if line]
    return []
