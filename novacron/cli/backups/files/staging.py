"""A private folder beside a download's destination, in which it stays until it is whole."""

from __future__ import annotations

import errno
import os
import secrets
import shutil
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

ENTRY = "download"
"""The name of the file or folder while it is staged."""


@contextmanager
def opened_folder(name: str, parent: int) -> Iterator[int]:
    """Open the folder *name* in the folder *parent*; a link to one is refused."""
    descriptor = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def create_file(name: str, folder: int) -> int:
    """Create a private file. With O_EXCL, an existing link of that name is not followed."""
    return os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)


class Staging:
    """Holds descriptors, so that nobody can redirect the download by exchanging a folder."""

    def __init__(self, folder: int, parent: int, name: str, *, overwrite: bool) -> None:
        self.folder = folder
        self._parent, self._name, self._overwrite = parent, name, overwrite

    def is_folder(self) -> bool:
        return stat.S_ISDIR(os.lstat(ENTRY, dir_fd=self.folder).st_mode)

    def publish(self) -> None:
        """Give :data:`ENTRY` its name. Raises FileExistsError if that was taken meanwhile."""
        # rename() replaces what it finds, so the name is claimed first.
        if self.is_folder():
            os.mkdir(self._name, 0o700, dir_fd=self._parent)
        elif not self._overwrite:
            if self._link():
                return
            os.close(create_file(self._name, self._parent))
        os.rename(ENTRY, self._name, src_dir_fd=self.folder, dst_dir_fd=self._parent)

    def _link(self) -> bool:
        """Publish in one step; return False on a file system without hard links."""
        try:
            os.link(
                ENTRY,
                self._name,
                src_dir_fd=self.folder,
                dst_dir_fd=self._parent,
                follow_symlinks=False,
            )
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.ENOTSUP, errno.ENOSYS):
                raise
            return False
        return True


@contextmanager
def staging_for(destination: Path, *, overwrite: bool) -> Iterator[Staging]:
    """Stage a download to *destination*, and remove whatever was not published. Raises OSError."""
    name = f".novacron-{secrets.token_hex(8)}.part"
    with ExitStack() as stack:
        # O_PATH, where it exists, also opens a folder that may be written but not listed.
        parent = os.open(destination.parent, getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY)
        stack.callback(os.close, parent)
        os.mkdir(name, 0o700, dir_fd=parent)
        stack.callback(_remove, name, parent)
        folder = stack.enter_context(opened_folder(name, parent))
        yield Staging(folder, parent, destination.name, overwrite=overwrite)


def _remove(name: str, parent: int) -> None:
    with suppress(OSError):  # It must not hide why the download failed.
        shutil.rmtree(name, dir_fd=parent)
