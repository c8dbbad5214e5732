"""Partial files: incoming files are written under a temporary name and renamed when complete.

A :class:`PartialFile` is ``.<name>.<transfer>.novacron-part`` beside its destination, mode 0600. It
starts sparse at its full size, so holes are preserved. What a crash leaves at each point:

===========================  ==================================================================
while receiving              the partial file, and the journal of its durable chunks
before the rename            the same, all durable; committing again is safe
overwriting, after rename    the finished file
otherwise, after the link    the finished file under both names; committing again fixes that
===========================  ==================================================================

The destination name always holds either the old content or the complete new content.

Everything here blocks on the disk: call it in a worker thread. OSErrors come out as
:class:`~novacron.dwcp.errors.TargetWriteError`.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import stat
from array import array
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from novacron.dwcp import runs
from novacron.dwcp.amst.transfers.journal import Journal
from novacron.dwcp.amst.transfers.paths import (
    MAX_NAME_BYTES,
    PART_SUFFIX,
    PathHandle,
    make_directory,
)
from novacron.dwcp.chunks import Descriptor, data_extents, open_regular, write_exactly
from novacron.dwcp.errors import NoSpaceError, PathDeniedError, TargetExistsError, TargetWriteError
from novacron.record import Record

_ID_DIGITS: Final = 8
"""Digits of the transfer id in a partial file's name."""
_ZEROS: Final = bytes(1 << 20)
# Errors from file systems without hard links.
_NO_LINKS: Final = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK})
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_REMEDIES: Final = {
    errno.ENOSPC: "free space on the destination file system",
    errno.EDQUOT: "free disk space, or raise the quota of the node's user",
    errno.EACCES: "give the node's user write permission on the destination",
    errno.EROFS: "choose a writable file system",
    errno.EFBIG: "choose a file system that supports files of this size, or raise the node's file size limit",
}


def partial_file_name(name: str, transfer: bytes) -> str:
    """Return the partial file name for *name* in a transfer, shortened to fit NAME_MAX."""
    end = f".{transfer.hex()[:_ID_DIGITS]}{PART_SUFFIX}"
    room = MAX_NAME_BYTES - 1 - len(end)
    encoded = name.encode()
    if len(encoded) > room:
        # Long names may share a prefix.
        mark = "~" + hashlib.sha256(encoded).hexdigest()[:_ID_DIGITS]
        name = encoded[: room - len(mark)].decode(errors="ignore") + mark
    return f".{name}{end}"


class PartialFile(Descriptor):
    """The partial file of destination *place*; close it only after all writes have ended."""

    def __init__(self, place: PathHandle, transfer: bytes, size: int, flags: int) -> None:
        super().__init__(-1)
        self.size = size
        self.path = place.path
        self._place = PathHandle(os.dup(place.descriptor), place.name, place.path)
        self._part = partial_file_name(place.name, transfer)
        self._failed = False
        flags |= os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        try:
            with _map_write_errors(place.path):
                self.descriptor = os.open(self._part, flags, 0o600, dir_fd=place.descriptor)
                os.ftruncate(self.descriptor, size)
                if flags & os.O_CREAT:
                    # Otherwise a power cut could leave a journal without its partial file.
                    os.fsync(place.descriptor)
        except BaseException:
            self.close()
            raise

    def checkpoint(
        self, journal: Journal, bits: bytes, leaves: Callable[[int, int], array[int]]
    ) -> int:
        """Sync the file, then append *bits*, read before this call, to the journal."""
        self._sync_to_disk(os.fdatasync)
        with _map_write_errors(str(journal.path)):
            return journal.append(bits, leaves)

    def clear(self, chunks: Iterable[runs.Run], chunk_bytes: int) -> None:
        """Zero *chunks* of stale data before a resend, since the link skips all-zero blocks."""
        with _map_write_errors(self.path):
            for first, count in chunks:
                last = min(self.size, (first + count) * chunk_bytes)
                for begin, end in data_extents(self.descriptor, first * chunk_bytes, last):
                    for at in range(begin, end, len(_ZEROS)):
                        write_exactly(self.descriptor, memoryview(_ZEROS)[: end - at], at)

    def discard_data(self) -> None:
        """Discard the partial file's data to free its space, keeping its size."""
        with _map_write_errors(self.path):
            os.ftruncate(self.descriptor, 0)
            os.ftruncate(self.descriptor, self.size)

    def write(self, data: memoryview, offset: int) -> None:
        with _map_write_errors(self.path):
            write_exactly(self.descriptor, data, offset)

    def real_path(self) -> str:
        """Return the destination's real path; raises OSError if its directory was removed."""
        directory = os.readlink(f"/proc/self/fd/{self._place.descriptor}")
        return f"{directory.rstrip('/')}/{self._place.name}"

    def open_basis(self) -> Descriptor | None:
        """Open the basis file (the one being overwritten), or return None if unreadable."""
        with contextlib.suppress(OSError):
            return open_regular(self._place.name, self._place.descriptor)
        return None

    def set_attributes(self, mode: int, mtime_ns: int) -> int:
        """Set the file's mode and mtime; return the mtime as rounded by the file system."""
        with _map_write_errors(self.path):
            os.fchmod(self.descriptor, mode & 0o777)
            os.utime(self.descriptor, ns=(mtime_ns, mtime_ns))
            return os.fstat(self.descriptor).st_mtime_ns

    def finish(self, mode: int, mtime_ns: int, *, overwrite: bool) -> None:
        """Durably set mode and mtime and rename the file into place; on error it stays partial.

        Raises:
          TargetExistsError: the destination exists and cannot be overwritten.
          TargetWriteError: a write failed; after a failed sync, the partial file is unreliable.
        """
        self.set_attributes(mode, mtime_ns)
        # fsync rather than fdatasync: mode and mtime must be durable too.
        self._sync_to_disk(os.fsync)
        directory, name = self._place.descriptor, self._place.name
        with _map_write_errors(self.path):
            if overwrite or not self._link_into_place(directory, name):
                check_destination(self._place, overwrite=overwrite)
                os.rename(self._part, name, src_dir_fd=directory, dst_dir_fd=directory)
            os.fsync(directory)

    def _link_into_place(self, directory: int, name: str) -> bool:
        """Move the file into place by hard link, never overwriting; False if links are unsupported."""
        try:
            os.link(
                self._part, name, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=False
            )
        except FileExistsError:
            found = _lstat(self._place)
            if found is None or not os.path.samestat(found, os.fstat(self.descriptor)):
                check_destination(self._place, overwrite=False)
                raise
        except OSError as exc:
            if exc.errno not in _NO_LINKS:
                raise
            return False
        # Sync between link and unlink: a power cut could otherwise reorder them.
        os.fsync(directory)
        os.unlink(self._part, dir_fd=directory)
        return True

    def abandon(self) -> None:
        """Delete and close the partial file."""
        with _map_write_errors(self.path), contextlib.suppress(FileNotFoundError):
            os.unlink(self._part, dir_fd=self._place.descriptor)
        self.close()

    def close(self) -> None:
        super().close()
        self._place.close()

    def _sync_to_disk(self, sync: Callable[[int], None]) -> None:
        with _map_write_errors(self.path):
            if self._failed:
                raise OSError(errno.EIO, "an earlier sync of this file failed")
            try:
                sync(self.descriptor)
            except OSError:
                # The kernel may have dropped the dirty pages, so a retry would falsely succeed.
                self._failed = True
                raise


def create_partial_file(
    place: PathHandle, transfer: bytes, size: int, *, overwrite: bool
) -> PartialFile:
    """Create an empty partial file of *size* bytes, replacing this transfer's earlier one.

    Raises:
      TargetExistsError: the destination exists and cannot be overwritten.
      TargetWriteError: the file cannot be created.
    """
    check_destination(place, overwrite=overwrite)
    remove_partial_file(place, transfer)
    return PartialFile(place, transfer, size, os.O_CREAT | os.O_EXCL)


def open_partial_file(place: PathHandle, transfer: bytes, size: int) -> PartialFile | None:
    """Reopen an interrupted transfer's partial file; None if missing or not this node's."""
    found = _lstat(place, partial_file_name(place.name, transfer))
    if found is None or not stat.S_ISREG(found.st_mode) or found.st_uid != os.geteuid():
        return None
    return PartialFile(place, transfer, size, 0)


def remove_partial_file(place: PathHandle, transfer: bytes) -> None:
    """Remove the transfer's partial file for *place*, if any."""
    with _map_write_errors(place.path), contextlib.suppress(FileNotFoundError):
        os.unlink(partial_file_name(place.name, transfer), dir_fd=place.descriptor)


def stat_destination(place: PathHandle) -> tuple[int, int] | None:
    """Return the size and mtime (ns) of the destination file, or None if there is none."""
    found = _lstat(place)
    if found is None or not stat.S_ISREG(found.st_mode):
        return None
    return found.st_size, found.st_mtime_ns


def reuse_file(place: PathHandle, mode: int, is_ours: Callable[[int], bool]) -> bool:
    """Reuse the existing file and set its mode if *is_ours* allows; return whether it worked."""
    with contextlib.suppress(OSError), open_regular(place.name, place.descriptor) as file:
        if is_ours(file.descriptor):
            os.fchmod(file.descriptor, mode & 0o777)
            return True
    return False


def is_directory(place: PathHandle) -> bool:
    if not place.name:
        return True
    found = _lstat(place)
    return found is not None and stat.S_ISDIR(found.st_mode)


class Reserve(Record):
    """Free bytes that transfers leave on the data directory's disk, so the node can still boot."""

    data: Path
    size: int

    def free_and_reserved(self, descriptor: int) -> tuple[int, int]:
        """Return the free and reserved bytes on *descriptor*'s file system; raises OSError."""
        found = os.fstatvfs(descriptor)
        shared = os.fstat(descriptor).st_dev == os.stat(self.data).st_dev
        return found.f_bavail * found.f_frsize, self.size if shared else 0

    def check(self, place: PathHandle, needed_bytes: int) -> None:
        """Raise NoSpaceError unless *needed_bytes* fit in addition to the reserve."""
        with _map_write_errors(place.path):
            free, reserved = self.free_and_reserved(place.descriptor)
        if free < needed_bytes + reserved:
            raise no_space_error(place.path, f"{needed_bytes} bytes are needed", free, reserved)


def no_space_error(path: str, demand: str, free: int, reserved: int) -> NoSpaceError:
    return NoSpaceError(
        f"not enough disk space for {path}",
        why=f"{demand}, and the file system has {free} bytes free"
        + (f"; {reserved} bytes are reserved for the node" if reserved else ""),
        remedy="free disk space, or choose another destination",
        key="resources.min_free_disk_bytes" if reserved else "",
    )


def check_destination(place: PathHandle, *, overwrite: bool) -> None:
    """Check that a file may be written at *place*.

    Raises:
      TargetExistsError: a directory is there, or a file that may not be overwritten.
      PathDeniedError: a symbolic link or special file is there.
    """
    found, path = _lstat(place), place.path
    if found is None:
        return
    if stat.S_ISDIR(found.st_mode):
        raise TargetExistsError(
            f"cannot write {path}",
            why="the destination is a directory",
            remedy="name a file, or add a trailing slash to copy into the directory",
        )
    if not stat.S_ISREG(found.st_mode):
        raise PathDeniedError(
            f"cannot write {path}",
            why="the destination is a symbolic link, device, pipe or socket",
            remedy="choose another name, or remove the destination",
        )
    if not overwrite:
        raise TargetExistsError(
            f"cannot write {path}",
            why="the file already exists",
            remedy="choose another name, or use --overwrite",
        )


def create_directory(place: PathHandle) -> None:
    """Create a destination directory if needed; raise TargetExistsError if a file is there."""
    with _map_write_errors(place.path):
        make_directory(place.descriptor, place.name)
        found = _lstat(place)
        if found is None or not stat.S_ISDIR(found.st_mode):
            raise TargetExistsError(
                f"cannot create directory {place.path}",
                why="the path exists and is not a directory",
                remedy="choose another name, or remove the existing file",
            )


def finish_directory(place: PathHandle, mode: int, mtime_ns: int) -> None:
    """Set a completed directory's mode and mtime, keeping an inherited setgid bit."""
    with _map_write_errors(place.path):
        descriptor = os.open(place.name, _DIRECTORY, dir_fd=place.descriptor)
        with Descriptor(descriptor):
            inherited = os.fstat(descriptor).st_mode & stat.S_ISGID
            os.fchmod(descriptor, mode & 0o777 | inherited)
            os.utime(descriptor, ns=(mtime_ns, mtime_ns))
            os.fsync(descriptor)


@contextmanager
def _map_write_errors(path: str) -> Iterator[None]:
    """Convert an OSError from writing *path* to TargetWriteError."""
    try:
        yield
    except OSError as exc:
        raise TargetWriteError(
            f"cannot write {path}",
            why=exc.strerror or str(exc),
            remedy=_REMEDIES.get(exc.errno or 0, ""),
        ) from exc


def _lstat(place: PathHandle, name: str = "") -> os.stat_result | None:
    """Stat *place*, or its sibling *name*; return None if it does not exist."""
    with _map_write_errors(place.path), contextlib.suppress(FileNotFoundError):
        return os.stat(name or place.name, dir_fd=place.descriptor, follow_symlinks=False)
    return None
