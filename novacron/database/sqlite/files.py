"""The files of a SQLite database: the file itself, its log and its index. All functions block."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from novacron.durable import fsync_directory

SQLITE_MAGIC = b"SQLite format 3\0"


def side_files(path: Path) -> tuple[Path, Path]:
    """The write-ahead log of *path*, and the log's index."""
    return Path(f"{path}-wal"), Path(f"{path}-shm")


def replacement(path: Path) -> Path:
    """Where a file waits, complete and durable, just before it takes the place of *path*."""
    return path.with_name(f".{path.name}.replacement")


def suspect_marker(path: Path) -> Path:
    """The file whose presence says that damage was met in *path* while the node served from it:
    the next opening checks every page first, whatever its size and the configuration."""
    return path.with_name(f"{path.name}.suspect")


def file_id(path: Path) -> tuple[int, int] | None:
    """Which file *path* names at this moment: device and inode, None where there is none."""
    try:
        status = os.stat(path)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return status.st_dev, status.st_ino


def log_size(path: Path) -> int:
    try:
        return os.stat(f"{path}-wal").st_size
    except FileNotFoundError:
        return 0


def total_size(path: Path) -> int:
    return path.stat().st_size + log_size(path)


def create_private(path: Path) -> None:
    """Make an empty file with mode 0600; SQLite gives its side files the same."""
    path.touch(mode=0o600, exist_ok=False)


@contextmanager
def temporary_database(path: Path) -> Iterator[Path]:
    """An empty file *path*, removed with its side files unless the block renames it."""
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
    """Wait until what was written to *path* is on the disk."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def rename_durably(source: Path, target: Path) -> None:
    os.rename(source, target)
    fsync_directory(target.parent)


def overwrite(ready: Path, path: Path) -> None:
    """Put *ready* in the place of the database *path*."""
    # The log goes first: an old log beside a new file would be replayed into it.
    for part in side_files(path):
        part.unlink(missing_ok=True)
    fsync_directory(path.parent)
    rename_durably(ready, path)


def stamped_name(directory: Path, prefix: str, suffix: str = "") -> Path:
    """An unused name in *directory* with the present time in it."""
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    path, attempt = directory / f"{prefix}{stamp}{suffix}", 0
    while os.path.lexists(path):
        attempt += 1
        path = directory / f"{prefix}{stamp}.{attempt}{suffix}"
    return path
