"""Copies between the caller's files and the data directory, for paths that the node opens itself.

The service cannot see home directories and writes only to its own. So ``send``, ``receive`` and
``ml train`` use a temporary copy in ``DATA_DIR/staging``. They do the same for a path that is not
UTF-8, which the API cannot represent.
"""

from __future__ import annotations

import argparse
import errno
import fcntl
import os
import secrets
import stat
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path

from novacron.cli.context_file import LOCAL, selected_context
from novacron.cli.stored import ArgumentError
from novacron.config.options import find_data_directory
from novacron.system import installation, locales, rights

# By ProtectHome= and PrivateTmp= of novacron.service.
_HIDDEN_FROM_SERVICE = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")

_BLOCK_BYTES = 8 * 1024 * 1024


class FileStaging:
    """One command's temporary copies in the data directory; a lazy context manager."""

    def __init__(self, args: argparse.Namespace, *, detaching_option: str = "") -> None:
        """Set up staging; *detaching_option* is the given option that exits early, if any."""
        # Only a command that runs as the node's user targets the local node and can write there.
        self._enabled = rights.is_impersonating_node() and not getattr(args, "at_node", None)
        self._args = args
        self._detaching_option = detaching_option
        self._cleanup = ExitStack()
        self.skipped: list[str] = []  # Directory entries, each with the reason.

    def __enter__(self) -> FileStaging:
        return self

    def __exit__(self, *exc: object) -> None:
        self._cleanup.close()

    def stage_source(self, text: str, *, recursive: bool, is_utf8: bool = True) -> Path | None:
        """Copy the file or directory *text* into the staging area and return the copy.

        Return None if the node can read the original, or if staging is not possible. *is_utf8* says
        whether the absolute path is valid UTF-8.
        """
        path = Path(text)
        if not is_utf8:
            if not self._shares_data_directory():
                return None
        elif not self._may_need_staging(path) or (
            not self._is_hidden_by_sandbox(path) and _is_readable_tree(path)
        ):
            return None
        with _os_errors_as_cli_errors("read", path):
            with rights.as_reader(path):
                file_stat = path.stat()
            if stat.S_ISDIR(file_stat.st_mode) and not recursive:
                raise ArgumentError(
                    f"cannot send {text}", why="the path is a directory", remedy="add --recursive"
                )
            name = (
                "content"
                if path.name in ("", "..") or not locales.is_utf8(path.name)
                else path.name
            )
            copy = self._create_temp_directory(text) / name
            self._copy(path, copy, file_stat, overwrite=False)
        return copy

    def stage_destination(self, text: str, *, is_utf8: bool = True) -> Path | None:
        """Return an empty staging directory to receive into, or None as :meth:`stage_source` does."""
        path = Path(text)
        if not (self._may_need_staging(path) if is_utf8 else self._shares_data_directory()):
            return None
        with _os_errors_as_cli_errors("write to", path):
            with rights.as_caller():
                directory = next(one for one in (path, *path.absolute().parents) if one.is_dir())
            if (
                is_utf8
                and not self._is_hidden_by_sandbox(path)
                and os.access(directory, os.W_OK | os.X_OK)
            ):
                return None
            # Check now: the transfer may take hours.
            with rights.as_writer(directory / "file"):
                if not os.access(directory, os.W_OK | os.X_OK):
                    raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
            return self._create_temp_directory(text)

    def deliver(self, received: Path, target: Path, *, overwrite: bool) -> None:
        """Copy the file or directory *received* to *target*, which the caller named."""
        with _os_errors_as_cli_errors("write to", target):
            with rights.as_caller():
                missing = [one for one in target.parents if not one.exists()]
            for directory in reversed(missing):
                with rights.as_writer(directory):
                    directory.mkdir(0o700)
            self._copy(received, target, received.lstat(), overwrite=overwrite)

    @cached_property
    def _data_directory(self) -> Path:
        return find_data_directory(self._args, os.environ)

    def _may_need_staging(self, path: Path) -> bool:
        """Return whether *path* may have to be copied via staging, as the node does not own it."""
        return self._enabled and not rights.belongs_to_node(path)

    def _shares_data_directory(self) -> bool:
        """Return whether the command targets the local node and runs as its user."""
        args = self._args
        is_local = (
            not (args.address or getattr(args, "at_node", None)) and selected_context(args) == LOCAL
        )
        return (
            is_local
            and installation.owner_of(self._data_directory) == os.geteuid()
            and locales.is_utf8(str(self._data_directory))
        )

    def _is_hidden_by_sandbox(self, path: Path) -> bool:
        """Return whether systemd's sandbox hides *path* (in /home, /tmp, …) from the node."""
        with rights.as_caller():
            real = Path(os.path.realpath(path))
        hidden = any(real.is_relative_to(one) for one in _HIDDEN_FROM_SERVICE)
        return hidden and installation.is_service_directory(self._data_directory)

    def _create_temp_directory(self, text: str) -> Path:
        """Create a temporary staging directory for files that the node cannot access in place."""
        if self._detaching_option:
            raise ArgumentError(
                f"cannot use {self._detaching_option} with {text}",
                why="the path is inaccessible to the node or is not UTF-8, so this command must copy the files",
                remedy=f"omit {self._detaching_option}, or use a path in {self._data_directory}/transfers",
            )
        area = self._data_directory / "staging"
        area.mkdir(0o700, exist_ok=True)
        # Each command holds a shared lock. One that gets it exclusively removes stale copies.
        lock = os.open(area, os.O_RDONLY | os.O_DIRECTORY)
        self._cleanup.callback(os.close, lock)
        with suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            for stale in area.iterdir():
                _remove_tree(stale)
        fcntl.flock(lock, fcntl.LOCK_SH)
        directory = Path(tempfile.mkdtemp(dir=area))
        self._cleanup.callback(_remove_tree, directory)
        return directory

    def _copy(
        self, source: Path, target: Path, file_stat: os.stat_result, *, overwrite: bool
    ) -> None:
        """Copy a file or tree with its modes and times, opening each side as the proper user."""
        if stat.S_ISREG(file_stat.st_mode):
            _copy_file_atomically(source, target, overwrite=overwrite)
            return
        if not stat.S_ISDIR(file_stat.st_mode):
            raise OSError(errno.EINVAL, "not a regular file or directory", str(source))
        with rights.as_reader(source):
            entries = {entry: entry.lstat() for entry in sorted(source.iterdir())}
        with rights.as_writer(target):
            if is_new := not target.is_dir():
                target.mkdir(0o700)
        for entry, status in entries.items():
            if stat.S_ISDIR(status.st_mode) or stat.S_ISREG(status.st_mode):
                with rights.as_reader(entry):
                    why = "" if os.access(entry, os.R_OK) else os.strerror(errno.EACCES)
            else:
                why = "symbolic link or special file"
            if why:
                self.skipped.append(f"{entry}: {why}")
            else:
                self._copy(entry, target / entry.name, status, overwrite=overwrite)
        if is_new:
            with rights.as_writer(target):
                _copy_mode_and_times(target, file_stat)


def refuse_existing(target: Path) -> None:
    """Raise ArgumentError if the file *target* exists."""
    with rights.as_writer(target):
        if os.path.lexists(target) and not target.is_dir():
            raise ArgumentError(
                f"cannot write {target}",
                why="the file already exists",
                remedy="add --overwrite to replace it",
            )


def _is_readable_tree(path: Path) -> bool:
    """Return whether this process can read *path* and all below it, skipping nested symlinks."""
    if not os.access(path, os.R_OK):
        return False
    if not path.is_dir():
        return True
    return os.access(path, os.X_OK) and all(
        entry.is_symlink() or _is_readable_tree(entry) for entry in path.iterdir()
    )


def _copy_file_atomically(source: Path, target: Path, *, overwrite: bool) -> None:
    if not overwrite:
        refuse_existing(target)
    with rights.as_reader(source):
        original = source.open("rb", buffering=0)
    part = target.with_name(f".{secrets.token_hex(4)}.novacron-part")
    with original, rights.as_writer(target):
        file_stat = os.fstat(original.fileno())
        descriptor = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            _copy_data(original.fileno(), descriptor, file_stat.st_size)
            _copy_mode_and_times(descriptor, file_stat)
            os.fsync(descriptor)
            part.replace(target)
        finally:
            os.close(descriptor)
            part.unlink(missing_ok=True)


def _copy_data(source: int, target: int, size_bytes: int) -> None:
    """Copy file contents, preserving holes: VM disks are mostly sparse."""
    os.ftruncate(target, size_bytes)
    offset = 0
    while offset < size_bytes:
        try:
            offset = os.lseek(source, offset, os.SEEK_DATA)
        except OSError as exc:
            if exc.errno == errno.ENXIO:
                return  # The rest is a hole.
            raise
        end = os.lseek(source, offset, os.SEEK_HOLE)
        os.lseek(target, offset, os.SEEK_SET)
        while offset < end and (
            copied := os.sendfile(target, source, offset, min(_BLOCK_BYTES, end - offset))
        ):
            offset += copied


def _copy_mode_and_times(target: Path | int, file_stat: os.stat_result) -> None:
    """Give *target* the permission bits and the access and modification times in *file_stat*."""
    # No set-user-ID bit: the copy may become root's.
    os.chmod(target, file_stat.st_mode & 0o777)
    os.utime(target, ns=(file_stat.st_atime_ns, file_stat.st_mtime_ns))


def _remove_tree(path: Path) -> None:
    """Remove a tree, including read-only directories, which :func:`shutil.rmtree` cannot."""
    with suppress(OSError):
        if path.is_symlink() or not path.is_dir():
            path.unlink()
            return
        path.chmod(0o700)
        for entry in path.iterdir():
            _remove_tree(entry)
        path.rmdir()


@contextmanager
def _os_errors_as_cli_errors(action: str, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        is_full = exc.errno in (errno.ENOSPC, errno.EDQUOT)
        raise ArgumentError(
            f"cannot {action} {path}",
            why=exc.strerror or str(exc),
            remedy="free up space at that path and in the data directory, which holds a temporary copy"
            if is_full
            else "check the path and its permissions",
        ) from exc
