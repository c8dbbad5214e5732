"""Files that survive a crash: write to a temporary name, fsync, rename, fsync the directory.

A rename alone is atomic but not durable: after a power cut the directory may still name the old
file, or the new name may hold no data (ext4 with delayed allocation). All state that matters goes
through here, so that the order of the four steps exists once.

These functions block on the disk: call them in a worker thread.
"""

from __future__ import annotations

import contextlib
import errno
import os
from pathlib import Path

DANGLING_LINK_REMEDY = "mount the disk that the link points to, or correct the link"


def write_durably(path: Path, data: bytes, *, mode: int = 0o600) -> None:
    """Replace *path* with *data* so that a crash leaves the old content or the new, never a mix.

    On OSError the temporary file is removed and the old content is untouched.
    """
    _replace_file_atomically(path, data, mode, sync=True)
    fsync_directory(path.parent)


def write_atomically(path: Path, data: bytes, *, mode: int = 0o600) -> None:
    """Replace *path* atomically but without fsync, for files that a power cut makes obsolete."""
    _replace_file_atomically(path, data, mode, sync=False)


def _replace_file_atomically(path: Path, data: bytes, mode: int, *, sync: bool) -> None:
    temporary = path.with_name(f".{path.name}.{os.urandom(4).hex()}.tmp")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        try:
            view = memoryview(data)
            while view:
                view = view[os.write(descriptor, view) :]
            if sync:
                os.fsync(descriptor)
        finally:
            os.close(descriptor)
        os.rename(temporary, path)
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)
        raise


def make_directory(path: Path, mode: int = 0o700) -> None:
    """Create directory *path* with *mode* unless it exists. Raises OSError.

    Missing parents get mode 0755; ``mkdir(parents=True)`` would leave that to the umask.
    """
    if not path.parent.exists():
        make_directory(path.parent, 0o755)
    try:
        path.mkdir(mode, exist_ok=True)
    except FileExistsError:
        refuse_dangling_link(path)
        raise


def dangling_link(path: Path) -> str:
    """Describe a dangling symlink at or above *path* (the kernel's error misleads), or return ""."""
    for place in (path, *path.parents):
        if os.path.islink(place):
            try:
                os.stat(place)
            except FileNotFoundError:
                return f"{place} is a symbolic link to {os.readlink(place)}, which does not exist"
            except OSError:
                continue
    return ""


def refuse_dangling_link(path: Path) -> None:
    """Raise FileExistsError if *path* or a parent is a dangling symbolic link."""
    if why := dangling_link(path):
        raise FileExistsError(errno.EEXIST, why, str(path))


def fsync_directory(directory: Path) -> None:
    """Make renames, creations and removals inside *directory* durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def remove_durably(path: Path) -> None:
    """Remove *path* if it is there, and make that durable."""
    with contextlib.suppress(FileNotFoundError):
        path.unlink()
        fsync_directory(path.parent)


def check_directory(directory: Path) -> None:
    """Raise OSError, naming the path at fault, unless files could be created in *directory*."""
    refuse_dangling_link(directory)
    place = next(path for path in (directory, *directory.parents) if path.exists())
    code = 0
    if not place.is_dir():
        code = errno.ENOTDIR
    elif not os.access(place, os.W_OK | os.X_OK):
        code = errno.EROFS if os.statvfs(place).f_flag & os.ST_RDONLY else errno.EACCES
    if code:
        raise OSError(code, os.strerror(code), str(place))


def remove_leftovers(directory: Path) -> None:
    """Remove killed writers' temporary files, ignoring errors. No writer may be active there."""
    with contextlib.suppress(OSError):
        for name in os.listdir(directory):
            if name.endswith(".tmp") and _is_temporary(name):
                with contextlib.suppress(OSError):
                    os.unlink(directory / name)


def _is_temporary(name: str) -> bool:
    """Return whether *name* is a temporary file name: ``.<name>.<eight hex digits>.tmp``."""
    head, _, random = name.removesuffix(".tmp").rpartition(".")
    return (
        head[:1] == "."
        and len(head) > 1
        and len(random) == 8
        and not random.strip("0123456789abcdef")
    )
