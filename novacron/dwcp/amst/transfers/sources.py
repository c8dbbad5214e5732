"""The sources of a transfer: PATHs, walked into entries and opened one after the other.

It goes by the rules of ``cp -r``:

* An entry's path begins with the last part of its PATH: ``/vm/a`` gives ``a``, or ``a``, ``a/b``, …
  for a directory. A slash at the end of a PATH changes nothing (``rsync`` thinks otherwise).
* A PATH without a name of its own (``.``, ``..``, ``/``, ``dir/.``) gives what is in it, without a
  directory around. It can only be sent alone.
* A symbolic link that is a PATH is followed. One inside a directory is skipped, like sockets, pipes
  and devices, and so is what the other side would refuse for its name; ``skipped`` says which.
* Mode bits and the time of the last change go along; owners, extended attributes, access lists and
  hard links do not.

Everything here blocks on the disk: call it in a worker thread.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Final

from novacron.dwcp.amst.transfers.messages import FileFault, shortened
from novacron.dwcp.amst.transfers.options import MAX_PATH_BYTES
from novacron.dwcp.amst.transfers.paths import Confinement, Place, fault_of_name, fault_of_path
from novacron.dwcp.chunks import Descriptor
from novacron.dwcp.errors import SourceChangedError, SourceInvalidError, SourceReadError
from novacron.record import Record

MAX_SKIPPED: Final = 1000
"""Skipped paths that are kept; further ones are only counted."""
MAX_DEPTH: Final = 100
"""Directories inside each other; each costs a descriptor while it is walked."""
_BLOCK_BYTES: Final = 512
"""Unit of st_blocks, whatever the file system's own is."""
_IDENTITY = Struct("!QqqQQ")
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
# O_NONBLOCK: opening a pipe that was put there in the meantime must not wait for a writer.
_FILE: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC


class SourceEntry(Record):
    """A file or directory of a transfer."""

    position: int
    """From 0, in the order of the walk."""
    path: str
    """Relative, below the destination."""
    kind: str
    """``file`` or ``dir``."""
    size: int
    """Bytes; 0 for a directory."""
    mode: int
    """Permission bits, 0 to 0o777."""
    mtime_ns: int
    """See :func:`clamped_time`."""
    sparse: bool
    """It takes less room than its size: worth looking for holes."""
    identity: bytes
    """32 bytes, see :func:`identity_of`; of no use on this node."""
    root: int = 0
    """Which of the PATHs it belongs to."""
    inode: tuple[int, int] = (0, 0)
    """Number of its device, and its own there."""


class SourceFile(Descriptor):
    """A file that is open for sending."""

    def __init__(self, descriptor: int, entry: SourceEntry, path: str) -> None:
        super().__init__(descriptor)
        self.entry = entry
        self.path = path

    def check_unchanged(self) -> None:
        """Call it after the last read: otherwise the content sent may be a mix of two versions.

        A write that changes neither the time nor the size is not noticed. Linux 6.13 and later
        give every write that somebody could tell from the one before another time; older kernels
        need some 4 ms between the two. Whatever else changes, such as its mode, its links or the times
        that a backup puts back, leaves the content as it is.

        Raises:
          SourceChangedError: it is not what it was when it was listed.
        """
        found, entry = os.fstat(self.descriptor), self.entry
        now = found.st_size, clamped_time(found.st_mtime_ns), (found.st_dev, found.st_ino)
        if now != (entry.size, entry.mtime_ns, entry.inode) or not found.st_nlink:
            raise _changed(self.path)


class _Root(Record):
    """A PATH: the directory above it if it is confined, the path to open, and the one for messages."""

    place: Place | None
    opened: str
    shown: str
    name: str
    """First part of its entries' paths; empty: they have none."""


class Sources:
    """The PATHs of a transfer. Keeps descriptors of directories open until :meth:`close`."""

    def __init__(
        self, paths: Sequence[str], *, recursive: bool, confinement: Confinement | None = None
    ) -> None:
        """
        Args:
          recursive: Directories may be among them.
          confinement: Only what lies below its directories is sent, and no PATH may be, or lead
            through, a symbolic link: for transfers that another node asked for.

        Raises:
          SourceInvalidError: a PATH cannot be sent, or two of them would arrive under one name.
          SourceReadError: it is not there or may not be read.
          PathDeniedError: it lies outside of *confinement*.
        """
        self.skipped: list[FileFault] = []
        self.skipped_total = 0
        self._confinement = confinement
        self._recursive = recursive
        self._roots: list[_Root] = []
        self._above: dict[tuple[int, int], Place] = {}
        """Directories that PATHs are in, by device and inode: a thousand files of one take one
        descriptor."""
        names: set[str] = set()
        try:
            for root in map(self._open_root, paths):
                self._check_root(root)
                if not root.name and len(paths) > 1:
                    raise _invalid(root.shown, "it has no name of its own, so it goes alone")
                if root.name in names:
                    raise _invalid(root.shown, f"another path would arrive as {root.name!r} too")
                names.add(root.name)
                self._roots.append(root)
        except BaseException:
            self.close()
            raise

    def entries(self) -> Iterator[SourceEntry]:
        """Walk: a directory before what is in it, names in the order of their bytes, so that the
        same files give the same entries each time. Holds the names of the directories on the way
        to where it is, and no more.

        Raises:
          SourceReadError: a PATH went away. What goes away or cannot be read inside a directory is
            skipped.
        """
        self.skipped.clear()
        self.skipped_total = 0
        position = 0
        for number, root in enumerate(self._roots):
            for path, found in self._walk(root):
                directory = stat.S_ISDIR(found.st_mode)
                yield SourceEntry(
                    position,
                    path,
                    "dir" if directory else "file",
                    0 if directory else found.st_size,
                    stat.S_IMODE(found.st_mode) & 0o777,
                    clamped_time(found.st_mtime_ns),
                    not directory and found.st_blocks * _BLOCK_BYTES < found.st_size,
                    identity_of(found),
                    number,
                    (found.st_dev, found.st_ino),
                )
                position += 1

    def refresh(self, entry: SourceEntry) -> SourceEntry:
        """*entry* as it is now. Takes a whole walk, which is rare enough. Raises SourceReadError."""
        for found in self.entries():
            if (found.path, found.kind) == (entry.path, entry.kind):
                return found._replace(position=entry.position)
        raise SourceReadError(f"{entry.path!r} is gone")

    def open(self, entry: SourceEntry) -> SourceFile:
        """Open a file of the walk, following no symbolic link that was put in its way since.

        Raises:
          SourceChangedError: it is gone, or not what it was.
          SourceReadError: it cannot be opened.
        """
        root = self._roots[entry.root]
        below = entry.path.split("/")[1 if root.name else 0 :]
        shown = "/".join((root.shown.rstrip("/"), *below))
        try:
            descriptor = self._open_file(root, below)
        except OSError as exc:
            if exc.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO):
                raise _changed(shown) from exc
            raise unreadable(shown, exc) from exc
        file = SourceFile(descriptor, entry, shown)
        try:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise _changed(shown)
            file.check_unchanged()
        except BaseException:
            file.close()
            raise
        return file

    def close(self) -> None:
        """Harmless when repeated."""
        for place in self._above.values():
            place.close()

    # Roots ---------------------------------------------------------------------------------

    def _open_root(self, path: str) -> _Root:
        name = name_of(path)
        if not path or "\0" in path:
            raise _invalid(path, "it is no path")
        if name and (fault := fault_of_name(name)):
            raise _invalid(path, fault)
        if self._confinement is None:
            return _Root(None, path, path, name)
        try:
            place = self._confinement.open_source(path)
        except OSError as exc:
            raise unreadable(path, exc) from exc
        found = os.fstat(place.descriptor)
        above = self._above.setdefault((found.st_dev, found.st_ino), place)
        if above is not place:
            place.close()
        return _Root(above, place.name or ".", place.path, name)

    def _check_root(self, root: _Root) -> None:
        found = self._stat_root(root)
        if stat.S_ISDIR(found.st_mode):
            if not self._recursive:
                raise SourceInvalidError(
                    f"cannot send {root.shown!r}",
                    why="it is a directory",
                    remedy="ask for directories with what is in them (--recursive), or name files",
                )
        elif not stat.S_ISREG(found.st_mode):
            raise _invalid(root.shown, f"it is {_kind(found.st_mode)}")

    def _stat_root(self, root: _Root) -> os.stat_result:
        try:
            if root.place is None:
                return os.stat(root.opened)
            return os.stat(root.opened, dir_fd=root.place.descriptor, follow_symlinks=False)
        except OSError as exc:
            raise unreadable(root.shown, exc) from exc

    def _open_at_root(self, root: _Root, flags: int) -> int:
        if root.place is None:
            return os.open(root.opened, flags)
        return os.open(root.opened, flags | os.O_NOFOLLOW, dir_fd=root.place.descriptor)

    def _open_file(self, root: _Root, below: list[str]) -> int:
        if not below:
            return self._open_at_root(root, _FILE)
        descriptor = self._open_at_root(root, _DIRECTORY)
        for index, part in enumerate(below):
            flags = _FILE if index == len(below) - 1 else _DIRECTORY
            with Descriptor(descriptor):
                descriptor = os.open(part, flags | os.O_NOFOLLOW, dir_fd=descriptor)
        return descriptor

    # The walk ------------------------------------------------------------------------------

    def _walk(self, root: _Root) -> Iterator[tuple[str, os.stat_result]]:
        found = self._stat_root(root)
        if not stat.S_ISDIR(found.st_mode):
            yield root.name, found
            return
        try:
            yield from self._walk_directory(
                self._open_at_root(root, _DIRECTORY), root.name, found, 1
            )
        except OSError as exc:
            raise unreadable(root.shown, exc) from exc

    def _walk_directory(
        self, directory: int, above: str, itself: os.stat_result, depth: int
    ) -> Iterator[tuple[str, os.stat_result]]:
        """Takes over *directory*. Raises OSError before the first entry if it cannot be listed."""
        with Descriptor(directory):
            names = sorted(os.listdir(directory), key=os.fsencode)
            if above:
                yield above, itself
            for name in names:
                path = f"{above}/{name}" if above else name
                try:
                    found = os.stat(name, dir_fd=directory, follow_symlinks=False)
                    if fault := fault_of_path(path):
                        self._skip(path, fault)
                    elif stat.S_ISREG(found.st_mode):
                        yield path, found
                    elif not stat.S_ISDIR(found.st_mode):
                        self._skip(path, f"it is {_kind(found.st_mode)}")
                    elif depth >= MAX_DEPTH:
                        self._skip(path, f"it is more than {MAX_DEPTH} directories deep")
                    else:
                        below = os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
                        yield from self._walk_directory(below, path, found, depth + 1)
                except OSError as exc:
                    self._skip(path, exc.strerror or str(exc))

    def _skip(self, path: str, why: str) -> None:
        self.skipped_total += 1
        if len(self.skipped) < MAX_SKIPPED:
            # For people and messages: nothing that a terminal or UTF-8 chokes on.
            shown = path if path.isprintable() else ascii(path)
            self.skipped.append(FileFault(shortened(shown, MAX_PATH_BYTES), shortened(why, 1024)))


def name_of(path: str) -> str:
    """The name that the PATH *path* arrives under; empty if it has none of its own."""
    name = path.rstrip("/").rpartition("/")[2]
    return "" if name in (".", "..") else name


def clamped_time(time_ns: int) -> int:
    """*time_ns*, or the nearest that a message can hold. File systems have times outside of 1677 to
    2262, mostly from a clock that was wrong, and what is in the file is worth no less for that."""
    return min(max(time_ns, -(1 << 63)), (1 << 63) - 1)


def identity_of(found: os.stat_result) -> bytes:
    """SHA-256 of size, mtime, ctime (ns), device and inode, for nodes of the first release: they go on
    with a file that has the one they know. It changes with more than the content, so that newer ones go
    by size and time, see :func:`~novacron.dwcp.amst.transfers.store.version_of`."""
    times = (clamped_time(found.st_mtime_ns), clamped_time(found.st_ctime_ns))
    fields = (found.st_size, *times, found.st_dev, found.st_ino)
    return hashlib.sha256(b"novacron amst identity" + _IDENTITY.pack(*fields)).digest()


def _kind(mode: int) -> str:
    return {
        stat.S_IFLNK: "a symbolic link",
        stat.S_IFIFO: "a pipe",
        stat.S_IFSOCK: "a socket",
        stat.S_IFBLK: "a block device",
        stat.S_IFCHR: "a device",
    }.get(stat.S_IFMT(mode), "no regular file")


def _invalid(path: str, why: str) -> SourceInvalidError:
    return SourceInvalidError(
        f"cannot send {path!r}", why=why, remedy="name regular files or directories"
    )


def unreadable(path: str, exc: OSError) -> SourceReadError:
    return SourceReadError(
        f"cannot read {path!r}",
        why=exc.strerror or str(exc),
        remedy="name what is there, and what the node's user may read",
    )


def _changed(path: str) -> SourceChangedError:
    return SourceChangedError(
        f"{path!r} changed while it was being sent",
        why="its size, time or kind is not what it was when the transfer began",
        remedy="send a snapshot, or stop what writes to it; or let the transfer begin again "
        "(on_change: restart)",
    )
