"""File operations on a SQLite database, its WAL and its WAL index. All functions block."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from novacron.durable import fsync_directory
from novacron.pacing import clock

SQLITE_MAGIC = b"SQLite format 3\0"


def side_files(path: Path) -> tuple[Path, Path]:
    """Return the paths of the database's write-ahead log and WAL index."""
    return Path(f"{path}-wal"), Path(f"{path}-shm")


def replacement_path(path: Path) -> Path:
    """Return the staging path of a complete, durable file that is about to replace *path*."""
    return path.with_name(f".{path.name}.replacement")


def suspect_marker(path: Path) -> Path:
    """Return the path of the marker that forces a full check of *path* when it is next opened."""
    return path.with_name(f"{path.name}.suspect")


def file_id(path: Path) -> tuple[int, int] | None:
    """Return the device and inode of *path*, or None if it does not exist."""
    try:
        status = os.stat(path)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return status.st_dev, status.st_ino


def wal_size_bytes(path: Path) -> int:
    try:
        return os.stat(f"{path}-wal").st_size
    except FileNotFoundError:
        return 0


def total_size_bytes(path: Path) -> int:
    """Return the size of the database file plus its write-ahead log."""
    return path.stat().st_size + wal_size_bytes(path)


def create_private(path: Path) -> None:
    """Create an empty file with mode 0600, which SQLite copies to the WAL and its index."""
    path.touch(mode=0o600, exist_ok=False)


@contextmanager
def temporary_database(path: Path) -> Iterator[Path]:
    """Create the empty file *path*; remove it and its side files unless the block renames it."""
    parts = (path, Path(f"{path}-journal"), *side_files(path))
    for part in parts:
        part.unlink(missing_ok=True)
    create_private(path)
    try:
        yield path
    finally:
        for part in parts:
            with contextlib.suppress(OSError):
                part.unlink()


def sync_file(path: Path) -> None:
    """Flush *path* to disk with fsync."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def rename_durably(source: Path, target: Path) -> None:
    os.rename(source, target)
    fsync_directory(target.parent)


def overwrite(ready: Path, path: Path) -> None:
    """Replace the database *path* with the file *ready*."""
    # Remove the WAL first, or it would be replayed into the new file.
    for part in side_files(path):
        part.unlink(missing_ok=True)
    fsync_directory(path.parent)
    rename_durably(ready, path)


def stamped_name(directory: Path, prefix: str, suffix: str = "") -> Path:
    """Return an unused, timestamped path in *directory*."""
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(clock.wall()))
    path, attempt = directory / f"{prefix}{stamp}{suffix}", 0
    while os.path.lexists(path):
        attempt += 1
        path = directory / f"{prefix}{stamp}.{attempt}{suffix}"
    return path
