"""Saves a tar archive of a guest's file or folder, and touches nothing outside the destination.

No path is ever given to the kernel, only one name in a folder that is open, and no link is followed.
Every entry is new: one whose name is taken, be it by a link or by another spelling on a file system
that ignores letter case, is left out and reported.
"""

from __future__ import annotations

import errno
import os
import struct
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import IO

from novacron.cli.backups.files.names import is_plain_name
from novacron.cli.backups.files.staging import ENTRY, Staging, create_file, opened_folder
from novacron.cli.backups.files.tar_members import DamagedArchiveError, Member, read_members

MAX_DEPTH = 256  # As the reader's. Each level takes a descriptor, and a stack frame to remove it.

_FILE_MODES = 0o777  # No set-uid or set-gid: the files belong to whoever saves them.
_FOLDER_MODES = 0o1777
_UNSUPPORTED = "this file system cannot hold it"
_WHY_LEFT_OUT = {
    errno.EEXIST: "its name is taken, perhaps by one that differs only in letter case",
    errno.ENAMETOOLONG: "its name or target is too long for this file system",
    errno.EMLINK: "this file system allows no more links",
    **dict.fromkeys(
        (errno.ENOENT, errno.ENOTDIR, errno.ELOOP), "its folder or link target was not saved"
    ),
    **dict.fromkeys(
        (errno.EINVAL, errno.EILSEQ, errno.EPERM, errno.ENOTSUP, errno.ENOSYS), _UNSUPPORTED
    ),
}
_FOLDER_RECORD = struct.Struct("<IqI")  # It follows the path: mode, time, the path's length.

Names = tuple[str, ...]


class _LeftOutError(Exception):
    """One entry cannot be saved, for the reason in the message."""


class Unpacker:
    """Unpacks an archive whose first entry contains all others.

    *leave_out* is called with the path of each entry that is not saved, and the reason. The bits of
    *umask* are removed from all modes.
    """

    def __init__(
        self, staging: Staging, leave_out: Callable[[str, str], None], umask: int = 0
    ) -> None:
        self._staging, self._leave_out, self._umask = staging, leave_out, umask
        self._top: str | None = None
        self._clashes: set[Names] = set()
        self.files = 0
        self.size_bytes = 0

    def unpack(self, blocks: Iterable[bytes]) -> None:
        """Save and publish the archive. Raises OSError, DamagedArchiveError, or as *blocks* does."""
        with tempfile.TemporaryFile() as folders:
            for member in read_members(blocks):
                is_top = self._top is None
                try:
                    self._save(member, folders)
                except _LeftOutError as error:
                    if is_top:
                        raise OSError(errno.EINVAL, str(error)) from error
                    self._leave_out(member.header.name, str(error))
            if self._top is None:
                raise DamagedArchiveError("it is empty")
            if not self._staging.is_folder():
                self._staging.publish()
                return
            # Modes come last: a read-only folder can be neither filled, moved nor removed.
            with opened_folder(ENTRY, self._staging.folder) as top:
                self._staging.publish()
                for names, mode, modified_ns in _last_to_first(folders):
                    with _opened_below(top, names) as folder:
                        _set_mode_and_time(folder, mode, modified_ns)

    def _names(self, path: str) -> Names:
        """Return the names that lead from the staging folder to the archive's *path*."""
        top, *below = path.split("/")
        if self._top is None:
            self._top = top
        if top != self._top or not all(map(is_plain_name, (top, *below))):
            raise _LeftOutError("its name or target leads out of the folder")
        if len(below) > MAX_DEPTH:
            raise _LeftOutError(f"it is more than {MAX_DEPTH} folders deep")
        names = (ENTRY, *below)
        # Such a name would lead to the entry that has taken it.
        if self._clashes and any(names[: end + 1] in self._clashes for end in range(len(names))):
            raise _LeftOutError("the name of its folder or link target is taken")
        return names

    def _save(self, member: Member, folders: IO[bytes]) -> None:
        names = self._names(member.header.name)
        try:
            with _opened_below(self._staging.folder, names[:-1]) as folder:
                file = self._create(member, names[-1], folder)
        except OSError as error:
            if error.errno not in _WHY_LEFT_OUT:
                raise
            if error.errno == errno.EEXIST:
                self._clashes.add(names)
            raise _LeftOutError(_WHY_LEFT_OUT[error.errno]) from error
        mode = member.header.mode & ~self._umask
        if member.header.isdir():
            path = os.fsencode("/".join(names[1:]))
            record = _FOLDER_RECORD.pack(mode & _FOLDER_MODES, member.modified_ns, len(path))
            folders.write(path + record)
            return
        if file is not None:
            _fill(file, member, mode & _FILE_MODES, sync=names == (ENTRY,))
        self.files += 1
        self.size_bytes += member.size_bytes

    def _create(self, member: Member, name: str, folder: int) -> int | None:
        """Create the entry; return a regular file's descriptor."""
        header = member.header
        if header.isreg():
            return create_file(name, folder)
        if header.isdir():
            os.mkdir(name, 0o700, dir_fd=folder)
        elif header.issym() and header.linkname and "\0" not in header.linkname:
            os.symlink(header.linkname, name, dir_fd=folder)
            with suppress(OSError):
                times = (member.modified_ns, member.modified_ns)
                os.utime(name, ns=times, dir_fd=folder, follow_symlinks=False)
        elif header.islnk():
            *above, target = self._names(header.linkname)
            with _opened_below(self._staging.folder, above) as source:
                os.link(target, name, src_dir_fd=source, dst_dir_fd=folder, follow_symlinks=False)
        else:
            raise _LeftOutError("it is no file, folder or valid link")
        return None


@contextmanager
def _opened_below(top: int, names: Sequence[str]) -> Iterator[int]:
    with ExitStack() as stack:
        folder = top
        for name in names:
            folder = stack.enter_context(opened_folder(name, folder))
        yield folder


def _fill(descriptor: int, member: Member, mode: int, *, sync: bool) -> None:
    with open(descriptor, "wb") as file:
        for offset, data in member.data:
            file.seek(offset)
            file.write(data)
        file.truncate(member.size_bytes)
        _set_mode_and_time(descriptor, mode, member.modified_ns)
        if sync:  # It may replace a file, which a power cut must not leave empty.
            os.fsync(descriptor)


def _set_mode_and_time(descriptor: int, mode: int, modified_ns: int) -> None:
    # FAT and some network shares have no modes, and the content matters more.
    with suppress(OSError):
        os.utime(descriptor, ns=(modified_ns, modified_ns))
    with suppress(OSError):
        os.fchmod(descriptor, mode)


def _last_to_first(folders: IO[bytes]) -> Iterator[tuple[Names, int, int]]:
    """Yield the names, mode and time of the recorded folders, each before its parent."""
    end = folders.tell()
    while end:
        folders.seek(end := end - _FOLDER_RECORD.size)
        mode, modified_ns, length = _FOLDER_RECORD.unpack(folders.read(_FOLDER_RECORD.size))
        folders.seek(end := end - length)
        path = os.fsdecode(folders.read(length))
        yield tuple(path.split("/")) if path else (), mode, modified_ns
