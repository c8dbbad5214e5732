"""Files that are being received: written under a temporary name, and named when they are whole.

A :class:`PartFile` is ``.<name>.<transfer>.novacron-part`` beside its destination, mode 0600. It is
as long as the object from the beginning, and empty: what was not written reads as zero and takes no
room, so holes stay holes. What a crash leaves at each point:

===========================  ==================================================================
while it comes in            the part file, and the journal of what in it is durable
before the name is given     the same, all of it durable; finishing again does no harm
overwriting, after rename    the finished file; the part file is gone
else, after the link         the finished file under both names; finishing again removes the one
===========================  ==================================================================

At no point is there anything but the old content or the whole new one under the destination's name.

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
from novacron.dwcp.amst.transfers.paths import MAX_NAME_BYTES, PART_SUFFIX, Place, make_directory
from novacron.dwcp.chunks import Descriptor, extents, open_regular, write_exactly
from novacron.dwcp.errors import NoSpaceError, PathDeniedError, TargetExistsError, TargetWriteError
from novacron.record import Record

_ID_DIGITS: Final = 8
"""Digits of the transfer's id in a part file's name."""
_ZEROS: Final = bytes(1 << 20)
# What file systems without hard links answer.
_NO_LINKS: Final = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK})
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_REMEDIES: Final = {
    errno.ENOSPC: "free space on its file system",
    errno.EDQUOT: "free space, or raise the quota of the user the node runs as",
    errno.EACCES: "let the user the node runs as write there",
    errno.EROFS: "choose a file system that can be written",
    errno.EFBIG: "choose a file system that takes files of this size, or raise the limit on file "
    "sizes of the node's process",
}


def part_name(name: str, transfer: bytes) -> str:
    """The temporary name of *name* in a transfer with this id; never longer than a name may be."""
    end = f".{transfer.hex()[:_ID_DIGITS]}{PART_SUFFIX}"
    room = MAX_NAME_BYTES - 1 - len(end)
    encoded = name.encode()
    if len(encoded) > room:
        # Two long names of one transfer may begin alike.
        mark = "~" + hashlib.sha256(encoded).hexdigest()[:_ID_DIGITS]
        name = encoded[: room - len(mark)].decode(errors="ignore") + mark
    return f".{name}{end}"


class PartFile(Descriptor):
    """The part file for the destination *place*, which stays the caller's. Close it only when nothing
    writes to its descriptor any more; the file stays."""

    def __init__(self, place: Place, transfer: bytes, size: int, flags: int) -> None:
        super().__init__(-1)
        self.size = size
        self.path = place.path
        self._place = Place(os.dup(place.descriptor), place.name, place.path)
        self._part = part_name(place.name, transfer)
        self._failed = False
        flags |= os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        try:
            with _writing(place.path):
                self.descriptor = os.open(self._part, flags, 0o600, dir_fd=place.descriptor)
                os.ftruncate(self.descriptor, size)
                if flags & os.O_CREAT:
                    # Otherwise a power cut could leave a journal whose part file has no name.
                    os.fsync(place.descriptor)
        except BaseException:
            self.close()
            raise

    def checkpoint(
        self, journal: Journal, bits: bytes, leaves: Callable[[int, int], array[int]]
    ) -> int:
        """Sync the file, then :meth:`Journal.append`. *bits* must have been read before this call."""
        self._sync(os.fdatasync)
        with _writing(str(journal.path)):
            return journal.append(bits, leaves)

    def clear(self, chunks: Iterable[runs.Run], chunk_bytes: int) -> None:
        """Zero *chunks* before they are received again: they may hold data of the last attempt, and
        the link does not write blocks of zeros."""
        with _writing(self.path):
            for first, count in chunks:
                last = min(self.size, (first + count) * chunk_bytes)
                for begin, end in extents(self.descriptor, first * chunk_bytes, last):
                    for at in range(begin, end, len(_ZEROS)):
                        write_exactly(self.descriptor, memoryview(_ZEROS)[: end - at], at)

    def empty(self) -> None:
        """Give back the room that it takes: all of it reads as zero."""
        with _writing(self.path):
            os.ftruncate(self.descriptor, 0)
            os.ftruncate(self.descriptor, self.size)

    def write(self, data: memoryview, offset: int) -> None:
        with _writing(self.path):
            write_exactly(self.descriptor, data, offset)

    def locate(self) -> str:
        """The destination's path without symbolic links. Raises OSError: the directory is gone."""
        directory = os.readlink(f"/proc/self/fd/{self._place.descriptor}")
        return f"{directory.rstrip('/')}/{self._place.name}"

    def open_old(self) -> Descriptor | None:
        """Open the file that will be overwritten; None if there is no readable one."""
        with contextlib.suppress(OSError):
            return open_regular(self._place.name, self._place.descriptor)
        return None

    def set_attributes(self, mode: int, mtime_ns: int) -> int:
        """Give the whole file its mode and time; returns the time that it has now, since not every file
        system keeps nanoseconds."""
        with _writing(self.path):
            os.fchmod(self.descriptor, mode & 0o777)
            os.utime(self.descriptor, ns=(mtime_ns, mtime_ns))
            return os.fstat(self.descriptor).st_mtime_ns

    def finish(self, mode: int, mtime_ns: int, *, overwrite: bool) -> None:
        """Give the whole file its mode, time and name, durably. After an error the part file stays.

        Raises:
          TargetExistsError: the name is taken, and may not or cannot be overwritten.
          TargetWriteError: if the sync failed, the part file cannot be trusted.
        """
        self.set_attributes(mode, mtime_ns)
        # fsync and not fdatasync: mode and time have to be there as well.
        self._sync(os.fsync)
        directory, name = self._place.descriptor, self._place.name
        with _writing(self.path):
            if overwrite or not self._link(directory, name):
                check_name(self._place, overwrite=overwrite)
                os.rename(self._part, name, src_dir_fd=directory, dst_dir_fd=directory)
            os.fsync(directory)

    def _link(self, directory: int, name: str) -> bool:
        """Unlike a rename, this cannot replace a file that appeared meanwhile. False: the file system
        has no hard links."""
        try:
            os.link(
                self._part, name, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=False
            )
        except FileExistsError:
            found = _look(self._place)
            if found is None or not os.path.samestat(found, os.fstat(self.descriptor)):
                check_name(self._place, overwrite=False)
                raise
        except OSError as exc:
            if exc.errno not in _NO_LINKS:
                raise
            return False
        # Two changes, and nothing says that a power cut takes them in this order.
        os.fsync(directory)
        os.unlink(self._part, dir_fd=directory)
        return True

    def abandon(self) -> None:
        """Remove the part file if it is still there, and close."""
        with _writing(self.path), contextlib.suppress(FileNotFoundError):
            os.unlink(self._part, dir_fd=self._place.descriptor)
        self.close()

    def close(self) -> None:
        super().close()
        self._place.close()

    def _sync(self, sync: Callable[[int], None]) -> None:
        with _writing(self.path):
            if self._failed:
                raise OSError(errno.EIO, "the disk failed to keep what was written before")
            try:
                sync(self.descriptor)
            except OSError:
                # The kernel may have dropped the pages; a second sync would say that all is well.
                self._failed = True
                raise


def create_part(place: Place, transfer: bytes, size: int, *, overwrite: bool) -> PartFile:
    """An empty part file of *size* bytes for the destination *place*, which stays open.

    One that the same transfer left there is replaced.

    Raises:
      TargetExistsError: the destination is there, and is not to be or cannot be overwritten.
      TargetWriteError: it cannot be made.
    """
    check_name(place, overwrite=overwrite)
    remove_part(place, transfer)
    return PartFile(place, transfer, size, os.O_CREAT | os.O_EXCL)


def open_part(place: Place, transfer: bytes, size: int) -> PartFile | None:
    """The part file that an interrupted transfer left; None if it is not there, or not as this
    node made it. *place* stays open. :meth:`PartFile.clear` comes next."""
    found = _look(place, part_name(place.name, transfer))
    if found is None or not stat.S_ISREG(found.st_mode) or found.st_uid != os.geteuid():
        return None
    return PartFile(place, transfer, size, 0)


def remove_part(place: Place, transfer: bytes) -> None:
    """Remove the transfer's part file for *place*, if there is one."""
    with _writing(place.path), contextlib.suppress(FileNotFoundError):
        os.unlink(part_name(place.name, transfer), dir_fd=place.descriptor)


def found_at(place: Place) -> tuple[int, int] | None:
    """Size and time (ns) of the file at the destination; None: there is none."""
    found = _look(place)
    if found is None or not stat.S_ISREG(found.st_mode):
        return None
    return found.st_size, found.st_mtime_ns


def keep_file(place: Place, mode: int, is_ours: Callable[[int], bool]) -> bool:
    """Keep the file at *place* and set its mode, if *is_ours* allows; returns whether that worked."""
    with contextlib.suppress(OSError), open_regular(place.name, place.descriptor) as file:
        if is_ours(file.descriptor):
            os.fchmod(file.descriptor, mode & 0o777)
            return True
    return False


def is_directory(place: Place) -> bool:
    """Whether the destination is a directory already, so that files go into it."""
    if not place.name:
        return True
    found = _look(place)
    return found is not None and stat.S_ISDIR(found.st_mode)


class Reserve(Record):
    """The bytes that transfers leave free in the file system of the data directory: a node whose disk
    is full can record nothing, and does not boot again."""

    data: Path
    size: int

    def room_at(self, descriptor: int) -> tuple[int, int]:
        """Free and reserved bytes in the file system of *descriptor*. Raises OSError."""
        found = os.fstatvfs(descriptor)
        shared = os.fstat(descriptor).st_dev == os.stat(self.data).st_dev
        return found.f_bavail * found.f_frsize, self.size if shared else 0

    def check(self, place: Place, needed_bytes: int) -> None:
        """Raises NoSpaceError: *needed_bytes* do not fit beside the reserve."""
        with _writing(place.path):
            free, kept = self.room_at(place.descriptor)
        if free < needed_bytes + kept:
            raise no_room(place.path, f"{needed_bytes} bytes are to come", free, kept)


def no_room(path: str, coming: str, free: int, kept: int) -> NoSpaceError:
    return NoSpaceError(
        f"no room for {path}",
        why=f"{coming}, and its file system has {free} free"
        + (f"; the node keeps {kept} for itself" if kept else ""),
        remedy="free space there, or choose another destination",
        key="resources.min_free_disk_bytes" if kept else "",
    )


def check_name(place: Place, *, overwrite: bool) -> None:
    """Check that a file may get the name of *place*.

    Raises:
      TargetExistsError: a file is there, and is not to be overwritten.
      PathDeniedError: what is there is no regular file.
    """
    found, path = _look(place), place.path
    if found is None:
        return
    if stat.S_ISDIR(found.st_mode):
        raise TargetExistsError(
            f"cannot write {path}",
            why="it is a directory",
            remedy="name a file, or end the path in a slash to put things into the directory",
        )
    if not stat.S_ISREG(found.st_mode):
        raise PathDeniedError(
            f"cannot write {path}",
            why="it is a symbolic link, a device, a pipe or a socket",
            remedy="choose another name, or remove it",
        )
    if not overwrite:
        raise TargetExistsError(
            f"cannot write {path}",
            why="it is there already",
            remedy="choose another name, or allow it to be overwritten (--overwrite)",
        )


# --- Directories ------------------------------------------------------------------------------


def create_directory(place: Place) -> None:
    """Make the directory of a transfer; one that is there already is used.

    Raises:
      TargetExistsError: something else is there.
    """
    with _writing(place.path):
        make_directory(place.descriptor, place.name)
        found = _look(place)
        if found is None or not stat.S_ISDIR(found.st_mode):
            raise TargetExistsError(
                f"cannot make the directory {place.path}",
                why="something else is there",
                remedy="choose another name, or remove it",
            )


def finish_directory(place: Place, mode: int, mtime_ns: int) -> None:
    """Give a directory its mode and time, after everything in it was finished. The set-group-ID bit that
    it has from the one above stays: what is shared below that is to stay shared."""
    with _writing(place.path):
        descriptor = os.open(place.name, _DIRECTORY, dir_fd=place.descriptor)
        with Descriptor(descriptor):
            inherited = os.fstat(descriptor).st_mode & stat.S_ISGID
            os.fchmod(descriptor, mode & 0o777 | inherited)
            os.utime(descriptor, ns=(mtime_ns, mtime_ns))
            os.fsync(descriptor)


# --- Underneath -------------------------------------------------------------------------------


@contextmanager
def _writing(path: str) -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        raise TargetWriteError(
            f"cannot write {path}",
            why=exc.strerror or str(exc),
            remedy=_REMEDIES.get(exc.errno or 0, ""),
        ) from exc


def _look(place: Place, name: str = "") -> os.stat_result | None:
    """The status of *place*, or of its neighbour *name*; None if it does not exist."""
    with _writing(place.path), contextlib.suppress(FileNotFoundError):
        return os.stat(name or place.name, dir_fd=place.descriptor, follow_symlinks=False)
    return None
