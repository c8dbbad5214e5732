"""Walks a transfer's source paths into entries and opens their files.

The rules are those of ``cp -r``:

* An entry's path starts with the last component of its PATH: ``/vm/a`` gives ``a``, ``a/b``, …
  Unlike in ``rsync``, a trailing slash changes nothing.
* A PATH without a name (``.``, ``..``, ``/``, ``dir/.``) yields only its contents, and must be the
  only PATH.
* A PATH that is a symbolic link is followed. Inside a directory, symbolic links, special files and
  invalid names are skipped and listed in ``skipped``.
* Permissions and mtime are preserved; owners, extended attributes, ACLs and hard links are not.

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

from novacron.dwcp.amst.transfers.messages import FileFault, truncate_utf8
from novacron.dwcp.amst.transfers.options import MAX_PATH_BYTES
from novacron.dwcp.amst.transfers.paths import Confinement, PathHandle, validate_name, validate_path
from novacron.dwcp.chunks import Descriptor
from novacron.dwcp.errors import SourceChangedError, SourceInvalidError, SourceReadError
from novacron.record import Record

MAX_SKIPPED: Final = 1000
"""Skipped paths that are listed; further ones are only counted."""
MAX_DEPTH: Final = 100
"""Each directory level holds a descriptor during the walk."""
_BLOCK_BYTES: Final = 512
"""The unit of st_blocks, regardless of the file system's block size."""
_IDENTITY = Struct("!QqqQQ")
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
# O_NONBLOCK: do not wait for a writer if the file was replaced by a FIFO.
_FILE: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC


class SourceEntry(Record):
    position: int
    """The zero-based index in walk order."""
    path: str
    """Relative, below the destination."""
    kind: str  # "file" or "dir"
    size: int  # bytes; 0 for a directory
    mode: int
    """Permission bits, 0 to 0o777."""
    mtime_ns: int
    """See :func:`clamp_time_ns`."""
    sparse: bool
    """The file uses fewer blocks than its size, so it may have holes."""
    identity: bytes
    """32 bytes from :func:`legacy_identity`; only sent to the peer."""
    root: int = 0
    """The index of the PATH that the entry belongs to."""
    inode: tuple[int, int] = (0, 0)


class SourceFile(Descriptor):
    def __init__(self, descriptor: int, entry: SourceEntry, path: str) -> None:
        super().__init__(descriptor)
        self.entry = entry
        self.path = path

    def check_unchanged(self) -> None:
        """Raise SourceChangedError if the file's size, mtime or inode changed since listing.

        Call it after the last read, or the data sent may mix two versions. Writes that keep size
        and mtime go unnoticed; before Linux 6.13, that includes writes within about 4 ms. Metadata
        changes such as mode or new links are ignored.
        """
        found, entry = os.fstat(self.descriptor), self.entry
        now = found.st_size, clamp_time_ns(found.st_mtime_ns), (found.st_dev, found.st_ino)
        if now != (entry.size, entry.mtime_ns, entry.inode) or not found.st_nlink:
            raise _source_changed_error(self.path)


class _Root(Record):
    """A source PATH: its parent handle if confined, the path to open and the path to display."""

    place: PathHandle | None
    opened: str
    shown: str
    name: str
    """The first component of its entries' paths; empty if the PATH has no name."""


class SourceFiles:
    """The source paths of a transfer; holds directory descriptors until :meth:`close`."""

    def __init__(
        self, paths: Sequence[str], *, recursive: bool, confinement: Confinement | None = None
    ) -> None:
        """Validate and open the source *paths*.

        Args:
          confinement: Restricts sources to its directories and forbids symbolic links.

        Raises:
          SourceInvalidError: a PATH cannot be sent, or two have the same name.
          SourceReadError: a PATH is missing or unreadable.
          PathDeniedError: a PATH is outside *confinement*.
        """
        self.skipped: list[FileFault] = []
        self.skipped_total = 0
        self._confinement = confinement
        self._recursive = recursive
        self._roots: list[_Root] = []
        self._parents: dict[tuple[int, int], PathHandle] = {}
        """Parent directories by device and inode, so that siblings share one descriptor."""
        names: set[str] = set()
        try:
            for root in map(self._open_source_path, paths):
                self._check_source_type(root)
                if not root.name and len(paths) > 1:
                    raise _invalid_source_error(
                        root.shown, "a path without a name must be the only source"
                    )
                if root.name in names:
                    raise _invalid_source_error(
                        root.shown, f"another source path is also named {root.name!r}"
                    )
                names.add(root.name)
                self._roots.append(root)
        except BaseException:
            self.close()
            raise

    def entries(self) -> Iterator[SourceEntry]:
        """Yield all entries depth first, parents first, in reproducible byte order.

        Raises:
          SourceReadError: a PATH disappeared. Unreadable entries in a directory are skipped.
        """
        self.skipped.clear()
        self.skipped_total = 0
        position = 0
        for number, root in enumerate(self._roots):
            for path, found in self._walk_source_tree(root):
                directory = stat.S_ISDIR(found.st_mode)
                yield SourceEntry(
                    position,
                    path,
                    "dir" if directory else "file",
                    0 if directory else found.st_size,
                    stat.S_IMODE(found.st_mode) & 0o777,
                    clamp_time_ns(found.st_mtime_ns),
                    not directory and found.st_blocks * _BLOCK_BYTES < found.st_size,
                    legacy_identity(found),
                    number,
                    (found.st_dev, found.st_ino),
                )
                position += 1

    def refresh(self, entry: SourceEntry) -> SourceEntry:
        """Re-read *entry* with a full walk, which is rarely needed; raises SourceReadError."""
        for found in self.entries():
            if (found.path, found.kind) == (entry.path, entry.kind):
                return found._replace(position=entry.position)
        raise SourceReadError(f"{entry.path!r} no longer exists")

    def open(self, entry: SourceEntry) -> SourceFile:
        """Open an entry's file without following symbolic links added since the walk.

        Raises:
          SourceChangedError: the file was removed or changed.
          SourceReadError: the file cannot be opened.
        """
        root = self._roots[entry.root]
        below = entry.path.split("/")[1 if root.name else 0 :]
        shown = "/".join((root.shown.rstrip("/"), *below))
        try:
            descriptor = self._open_file_in_source(root, below)
        except OSError as exc:
            if exc.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO):
                raise _source_changed_error(shown) from exc
            raise unreadable_source_error(shown, exc) from exc
        file = SourceFile(descriptor, entry, shown)
        try:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise _source_changed_error(shown)
            file.check_unchanged()
        except BaseException:
            file.close()
            raise
        return file

    def close(self) -> None:
        """Close the sources' directory descriptors. Idempotent."""
        for place in self._parents.values():
            place.close()

    def _open_source_path(self, path: str) -> _Root:
        name = source_name(path)
        if not path or "\0" in path:
            raise _invalid_source_error(path, "invalid path")
        if name and (fault := validate_name(name)):
            raise _invalid_source_error(path, fault)
        if self._confinement is None:
            return _Root(None, path, path, name)
        try:
            place = self._confinement.open_source(path)
        except OSError as exc:
            raise unreadable_source_error(path, exc) from exc
        found = os.fstat(place.descriptor)
        above = self._parents.setdefault((found.st_dev, found.st_ino), place)
        if above is not place:
            place.close()
        return _Root(above, place.name or ".", place.path, name)

    def _check_source_type(self, root: _Root) -> None:
        found = self._stat_source_path(root)
        if stat.S_ISDIR(found.st_mode):
            if not self._recursive:
                raise SourceInvalidError(
                    f"cannot send {root.shown!r}",
                    why="the path is a directory",
                    remedy="use --recursive, or name individual files",
                )
        elif not stat.S_ISREG(found.st_mode):
            raise _invalid_source_error(
                root.shown, f"the path is {_describe_file_type(found.st_mode)}"
            )

    def _stat_source_path(self, root: _Root) -> os.stat_result:
        try:
            if root.place is None:
                return os.stat(root.opened)
            return os.stat(root.opened, dir_fd=root.place.descriptor, follow_symlinks=False)
        except OSError as exc:
            raise unreadable_source_error(root.shown, exc) from exc

    def _open_source_descriptor(self, root: _Root, flags: int) -> int:
        if root.place is None:
            return os.open(root.opened, flags)
        return os.open(root.opened, flags | os.O_NOFOLLOW, dir_fd=root.place.descriptor)

    def _open_file_in_source(self, root: _Root, below: list[str]) -> int:
        if not below:
            return self._open_source_descriptor(root, _FILE)
        descriptor = self._open_source_descriptor(root, _DIRECTORY)
        for index, part in enumerate(below):
            flags = _FILE if index == len(below) - 1 else _DIRECTORY
            with Descriptor(descriptor):
                descriptor = os.open(part, flags | os.O_NOFOLLOW, dir_fd=descriptor)
        return descriptor

    def _walk_source_tree(self, root: _Root) -> Iterator[tuple[str, os.stat_result]]:
        found = self._stat_source_path(root)
        if not stat.S_ISDIR(found.st_mode):
            yield root.name, found
            return
        try:
            yield from self._walk_directory(
                self._open_source_descriptor(root, _DIRECTORY), root.name, found, 1
            )
        except OSError as exc:
            raise unreadable_source_error(root.shown, exc) from exc

    def _walk_directory(
        self, directory: int, above: str, itself: os.stat_result, depth: int
    ) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the entries of *directory*, then close it; raise OSError if it is unreadable."""
        with Descriptor(directory):
            names = sorted(os.listdir(directory), key=os.fsencode)
            if above:
                yield above, itself
            for name in names:
                path = f"{above}/{name}" if above else name
                try:
                    found = os.stat(name, dir_fd=directory, follow_symlinks=False)
                    if fault := validate_path(path):
                        self._record_skipped_path(path, fault)
                    elif stat.S_ISREG(found.st_mode):
                        yield path, found
                    elif not stat.S_ISDIR(found.st_mode):
                        self._record_skipped_path(
                            path, f"the path is {_describe_file_type(found.st_mode)}"
                        )
                    elif depth >= MAX_DEPTH:
                        self._record_skipped_path(
                            path, f"the path is more than {MAX_DEPTH} directories deep"
                        )
                    else:
                        below = os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
                        yield from self._walk_directory(below, path, found, depth + 1)
                except OSError as exc:
                    self._record_skipped_path(path, exc.strerror or str(exc))

    def _record_skipped_path(self, path: str, why: str) -> None:
        self.skipped_total += 1
        if len(self.skipped) < MAX_SKIPPED:
            # Escape anything that is unprintable or invalid UTF-8.
            shown = path if path.isprintable() else ascii(path)
            self.skipped.append(
                FileFault(truncate_utf8(shown, MAX_PATH_BYTES), truncate_utf8(why, 1024))
            )


def source_name(path: str) -> str:
    """Return the name that source *path* gets at the destination, or "" if it has none."""
    name = path.rstrip("/").rpartition("/")[2]
    return "" if name in (".", "..") else name


def clamp_time_ns(time_ns: int) -> int:
    """Clamp a timestamp to the 64-bit range of messages (years 1677 to 2262)."""
    return min(max(time_ns, -(1 << 63)), (1 << 63) - 1)


def legacy_identity(found: os.stat_result) -> bytes:
    """Hash size, mtime, ctime, device and inode into the identity that old nodes resume by.

    Only the first release uses it: it changes with more than the content. Newer nodes use
    :func:`~novacron.dwcp.amst.transfers.store.file_version`.
    """
    times = (clamp_time_ns(found.st_mtime_ns), clamp_time_ns(found.st_ctime_ns))
    fields = (found.st_size, *times, found.st_dev, found.st_ino)
    return hashlib.sha256(b"novacron amst identity" + _IDENTITY.pack(*fields)).digest()


def _describe_file_type(mode: int) -> str:
    return {
        stat.S_IFLNK: "a symbolic link",
        stat.S_IFIFO: "a pipe",
        stat.S_IFSOCK: "a socket",
        stat.S_IFBLK: "a block device",
        stat.S_IFCHR: "a device",
    }.get(stat.S_IFMT(mode), "not a regular file")


def _invalid_source_error(path: str, why: str) -> SourceInvalidError:
    return SourceInvalidError(
        f"cannot send {path!r}", why=why, remedy="name regular files or directories"
    )


def unreadable_source_error(path: str, exc: OSError) -> SourceReadError:
    return SourceReadError(
        f"cannot read {path!r}",
        why=exc.strerror or str(exc),
        remedy="check that the path exists and is readable by the node's user",
    )


def _source_changed_error(path: str) -> SourceChangedError:
    return SourceChangedError(
        f"{path!r} changed while it was being sent",
        why="its size, modification time or type has changed since the transfer began",
        remedy="send a snapshot, stop writes to the file, or set on_change: restart",
    )
