"""Confines the paths that transfers write to, and read for other nodes, to the configured directories.

A path is taken apart as text first: nothing that goes up, no control characters, nothing that is not
UTF-8. Then each directory on the way is opened from the one before, and a symbolic link is refused
in every place but the configured directory itself, which the operator chose. Nobody can swap one in
between a check and its use, because there is no check apart from the use.

Everything here but :func:`fault_of_name` blocks on the disk: call it in a worker thread.
"""

from __future__ import annotations

import contextlib
import errno
import os
import unicodedata
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from novacron.dwcp.amst.transfers.options import MAX_PATH_BYTES
from novacron.dwcp.chunks import Descriptor
from novacron.dwcp.errors import PathDeniedError, TargetWriteError

KEY: Final = "dwcp.amst.directories"
PART_SUFFIX: Final = ".novacron-part"
"""Ends the names of part files, which no destination may have."""
MAX_NAME_BYTES: Final = 255
"""The longest name that every Linux file system takes."""
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_UNFIT: Final = frozenset({"Cc", "Cs", "Zl", "Zp"})
"""Unicode's control characters, halves of surrogate pairs, and separators of lines."""


def fault_of_name(name: str) -> str:
    """Why *name* cannot be one component of a path; empty where it can."""
    if not name:
        return "a part of it is empty"
    if name in (".", ".."):
        return f"{name!r} is not followed"
    if "/" in name:
        return "a name holds a slash"
    if any(unicodedata.category(character) in _UNFIT for character in name):
        return f"the name {name!r} has control characters, or is not UTF-8"
    if len(name.encode()) > MAX_NAME_BYTES:
        return f"a name is longer than {MAX_NAME_BYTES} bytes"
    if name.startswith(".") and name.endswith(PART_SUFFIX):
        return f"{name!r} is what unfinished files are called"
    return ""


def fault_of_path(path: str) -> str:
    """Why *path* cannot be that of an entry below a destination; empty where it can."""
    if len(path.encode(errors="surrogatepass")) > MAX_PATH_BYTES:
        return f"it is longer than {MAX_PATH_BYTES} bytes"
    return next(filter(None, map(fault_of_name, path.split("/"))), "")


class Place(Descriptor):
    """An open directory and a name in it; ``""``: the directory itself. *path* is for messages."""

    def __init__(self, descriptor: int, name: str, path: str) -> None:
        super().__init__(descriptor)
        self.name = name
        self.path = path

    def open_below(self, path: str) -> Place:
        """The place of the entry *path* in this directory; missing directories are made. Raises what
        :meth:`Confinement.open_target` does."""
        if fault := fault_of_path(path):
            raise _denied(path, fault)
        *parts, name = path.split("/")
        # If a file is renamed, both this place and *path* hold the new name.
        where = self.path.removesuffix(self.name).rstrip("/") + f"/{path}"
        return Place(_descend(os.dup(self.descriptor), parts, where, make=True), name, where)


class Confinement:
    """The directories in which transfers may write."""

    def __init__(self, directories: Sequence[Path | str]) -> None:
        """*directories*: absolute; at least one. Relative paths are below the first."""
        self.directories = tuple(os.path.normpath(directory) for directory in directories)

    def absolute(self, path: str) -> str:
        """*path*, with the first directory before it where it is relative."""
        return path if path.startswith("/") else f"{self.directories[0].rstrip('/')}/{path}"

    def open_target(self, path: str, *, into: bool) -> Place:
        """The destination *path*; missing directories are made. It is a directory to put files in with
        *into*, with a final slash, or if it is a configured one. Otherwise the place has a name.

        Raises:
          PathDeniedError: it leads outside, through a symbolic link, or is no path.
          TargetWriteError: a directory on the way cannot be opened or made.
        """
        root, parts = self.split(path)
        name = "" if into or not parts or path.endswith(("/", "/.")) else parts.pop()
        where = "/".join((root.rstrip("/"), *parts, name)) or "/"
        return Place(_descend(_open_root(root), parts, path, make=True), name, where)

    def open_source(self, path: str) -> Place:
        """The place of a source. Raises PathDeniedError, or OSError about a directory on the way."""
        root, parts = self.split(path)
        where = "/".join((root.rstrip("/"), *parts)) or "/"
        name = parts.pop() if parts else ""
        return Place(_descend(_open_root(root), parts, path, make=False), name, where)

    def split(self, path: str) -> tuple[str, list[str]]:
        """The configured directory that *path* lies in, going by its text, and the names below that.
        Does not block. Raises PathDeniedError."""
        if not path:
            raise _denied(path, "it is empty")
        if len(path.encode(errors="surrogatepass")) > MAX_PATH_BYTES:
            raise _denied(path, f"it is longer than {MAX_PATH_BYTES} bytes")
        # "a//b" and "a/./b" are how people and scripts write "a/b".
        names = [part for part in path.split("/") if part not in ("", ".")]
        if fault := next(filter(None, map(fault_of_name, names)), ""):
            raise _denied(path, fault)
        if not path.startswith("/"):
            return self.directories[0], names
        for root in sorted(self.directories, key=len, reverse=True):  # the innermost wins
            above = [part for part in root.split("/") if part]
            if names[: len(above)] == above:
                return root, names[len(above) :]
        raise _denied(path, f"it is not below {' or '.join(self.directories)}")

    def contains(self, path: str) -> bool:
        """Whether :meth:`split` accepts *path*."""
        with contextlib.suppress(PathDeniedError):
            return bool(self.split(path))
        return False


def _open_root(root: str) -> int:
    try:
        return os.open(root, _DIRECTORY)
    except OSError as exc:
        raise TargetWriteError(
            f"cannot open the directory {root}",
            why=exc.strerror or str(exc),
            remedy="make it, owned by the user the node runs as, or name another one",
            key=KEY,
        ) from exc


def _descend(descriptor: int, parts: list[str], path: str, *, make: bool) -> int:
    """Open the directory that *parts* lead to. Takes over *descriptor*, where they start."""
    for index, part in enumerate(parts):
        try:
            with Descriptor(descriptor):
                descriptor = _open_directory(descriptor, part, make=make)
        except OSError as exc:
            way = "/".join(parts[: index + 1])
            if exc.errno in (errno.ELOOP, errno.ENOTDIR):
                raise _denied(path, f"{way!r} is a symbolic link or no directory") from exc
            if not make:
                raise
            raise TargetWriteError(
                f"cannot use the directory {way!r} on the way to {path!r}",
                why=exc.strerror or str(exc),
            ) from exc
    return descriptor


def _open_directory(parent: int, name: str, *, make: bool) -> int:
    # With O_DIRECTORY and O_NOFOLLOW a symbolic link is ENOTDIR.
    flags = _DIRECTORY | os.O_NOFOLLOW
    try:
        return os.open(name, flags, dir_fd=parent)
    except FileNotFoundError:
        if not make:
            raise
    make_directory(parent, name)
    return os.open(name, flags, dir_fd=parent)


def make_directory(parent: int, name: str) -> None:
    """Make the directory *name*, mode 0755, and its entry durable. One that is there is left alone.

    Raises OSError: it cannot be made.
    """
    with contextlib.suppress(FileExistsError):
        os.mkdir(name, 0o755, dir_fd=parent)
        os.fsync(parent)


def _denied(path: str, why: str) -> PathDeniedError:
    shown = path if len(path) <= 256 else path[:253] + "..."
    return PathDeniedError(
        f"the path {shown!r} is not allowed",
        why=why,
        remedy="name a place below one of the directories for transfers, or allow another one",
        key=KEY,
    )
