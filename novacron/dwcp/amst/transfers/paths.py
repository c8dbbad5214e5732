"""Confines transfer destinations, and sources read for peers, to the configured directories.

A path is first validated as text: no "..", control characters or invalid UTF-8. Each directory is
then opened relative to its parent, refusing symbolic links except at the configured directory
itself, so there is no check-to-use race.

Everything but :func:`validate_name` blocks on the disk: call it in a worker thread.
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
"""The suffix of partial files; destinations may not use it."""
MAX_NAME_BYTES: Final = 255
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_FORBIDDEN_CATEGORIES: Final = frozenset({"Cc", "Cs", "Zl", "Zp"})
"""Unicode control characters, surrogates, and line and paragraph separators."""


def validate_name(name: str) -> str:
    """Return why *name* is not a valid path component, or "" if it is valid."""
    if not name:
        return "a path component is empty"
    if name in (".", ".."):
        return f"{name!r} is not allowed as a path component"
    if "/" in name:
        return "a path component contains a slash"
    if any(unicodedata.category(character) in _FORBIDDEN_CATEGORIES for character in name):
        return f"the name {name!r} contains control characters or invalid UTF-8"
    if len(name.encode()) > MAX_NAME_BYTES:
        return f"a path component is longer than {MAX_NAME_BYTES} bytes"
    if name.startswith(".") and name.endswith(PART_SUFFIX):
        return f"the name {name!r} is reserved for partial files"
    return ""


def validate_path(path: str) -> str:
    """Return why *path* is not a valid relative entry path, or "" if it is valid."""
    if len(path.encode(errors="surrogatepass")) > MAX_PATH_BYTES:
        return f"the path is longer than {MAX_PATH_BYTES} bytes"
    return next(filter(None, map(validate_name, path.split("/"))), "")


class PathHandle(Descriptor):
    """An open directory and a name in it ("" for the directory itself); *path* is for messages."""

    def __init__(self, descriptor: int, name: str, path: str) -> None:
        super().__init__(descriptor)
        self.name = name
        self.path = path

    def open_below(self, path: str) -> PathHandle:
        """Open the location of entry *path* in this directory, creating missing parents."""
        if fault := validate_path(path):
            raise _path_denied_error(path, fault)
        *parts, name = path.split("/")
        # If a file is renamed, both this place and *path* hold the new name.
        where = self.path.removesuffix(self.name).rstrip("/") + f"/{path}"
        return PathHandle(
            _open_nested(os.dup(self.descriptor), parts, where, create=True), name, where
        )


class Confinement:
    """The directories in which transfers may write."""

    def __init__(self, directories: Sequence[Path | str]) -> None:
        """Take one or more absolute *directories*; relative paths resolve against the first."""
        self.directories = tuple(os.path.normpath(directory) for directory in directories)

    def absolute(self, path: str) -> str:
        """Resolve a relative *path* against the first configured directory."""
        return path if path.startswith("/") else f"{self.directories[0].rstrip('/')}/{path}"

    def open_target(self, path: str, *, into: bool) -> PathHandle:
        """Open the location of destination *path*, creating missing directories.

        With *into*, a trailing slash or a configured directory, the result is a directory to fill.

        Raises:
          PathDeniedError: the path is invalid, outside the directories or crosses a symlink.
          TargetWriteError: a parent directory cannot be opened or created.
        """
        root, parts = self.split(path)
        name = "" if into or not parts or path.endswith(("/", "/.")) else parts.pop()
        where = "/".join((root.rstrip("/"), *parts, name)) or "/"
        return PathHandle(
            _open_nested(_open_transfer_directory(root), parts, path, create=True), name, where
        )

    def open_source(self, path: str) -> PathHandle:
        """Open the location of source *path*; raises PathDeniedError or OSError."""
        root, parts = self.split(path)
        where = "/".join((root.rstrip("/"), *parts)) or "/"
        name = parts.pop() if parts else ""
        return PathHandle(
            _open_nested(_open_transfer_directory(root), parts, path, create=False), name, where
        )

    def split(self, path: str) -> tuple[str, list[str]]:
        """Split *path* lexically into a configured directory and names, or raise PathDeniedError."""
        if not path:
            raise _path_denied_error(path, "the path is empty")
        if len(path.encode(errors="surrogatepass")) > MAX_PATH_BYTES:
            raise _path_denied_error(path, f"the path is longer than {MAX_PATH_BYTES} bytes")
        # Treat "a//b" and "a/./b" as "a/b".
        names = [part for part in path.split("/") if part not in ("", ".")]
        if fault := next(filter(None, map(validate_name, names)), ""):
            raise _path_denied_error(path, fault)
        if not path.startswith("/"):
            return self.directories[0], names
        for root in sorted(self.directories, key=len, reverse=True):  # the innermost wins
            above = [part for part in root.split("/") if part]
            if names[: len(above)] == above:
                return root, names[len(above) :]
        raise _path_denied_error(path, f"the path is outside {' and '.join(self.directories)}")

    def contains(self, path: str) -> bool:
        """Return whether *path* is lexically inside a configured directory."""
        with contextlib.suppress(PathDeniedError):
            return bool(self.split(path))
        return False


def _open_transfer_directory(root: str) -> int:
    try:
        return os.open(root, _DIRECTORY)
    except OSError as exc:
        raise TargetWriteError(
            f"cannot open the directory {root}",
            why=exc.strerror or str(exc),
            remedy="create the directory, owned by the node's user, or configure another one",
            key=KEY,
        ) from exc


def _open_nested(descriptor: int, parts: list[str], path: str, *, create: bool) -> int:
    """Open the directory *parts* below *descriptor*, which this function takes over."""
    for index, part in enumerate(parts):
        try:
            with Descriptor(descriptor):
                descriptor = _open_directory(descriptor, part, create=create)
        except OSError as exc:
            parent_path = "/".join(parts[: index + 1])
            if exc.errno in (errno.ELOOP, errno.ENOTDIR):
                raise _path_denied_error(
                    path, f"{parent_path!r} is a symbolic link or not a directory"
                ) from exc
            if not create:
                raise
            raise TargetWriteError(
                f"cannot use parent directory {parent_path!r} of {path!r}",
                why=exc.strerror or str(exc),
            ) from exc
    return descriptor


def _open_directory(parent: int, name: str, *, create: bool) -> int:
    # With O_DIRECTORY and O_NOFOLLOW a symbolic link is ENOTDIR.
    flags = _DIRECTORY | os.O_NOFOLLOW
    try:
        return os.open(name, flags, dir_fd=parent)
    except FileNotFoundError:
        if not create:
            raise
    make_directory(parent, name)
    return os.open(name, flags, dir_fd=parent)


def make_directory(parent: int, name: str) -> None:
    """Durably create directory *name* with mode 0755 unless it exists; raises OSError."""
    with contextlib.suppress(FileExistsError):
        os.mkdir(name, 0o755, dir_fd=parent)
        os.fsync(parent)


def _path_denied_error(path: str, why: str) -> PathDeniedError:
    shown = path if len(path) <= 256 else path[:253] + "..."
    return PathDeniedError(
        f"the path {shown!r} is not allowed",
        why=why,
        remedy="use a path inside one of the transfer directories, or allow another directory",
        key=KEY,
    )
