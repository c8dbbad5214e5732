"""Reads the host's /proc and /sys files for the probes, under a root that tests can replace."""

from __future__ import annotations

import errno
import os

from novacron.record import Record

MAX_FILE_BYTES = 4 * 1024 * 1024
"""/proc/cpuinfo of a 1024-CPU host is 1.5 MiB."""

CHUNK_BYTES = 65536
"""A sysctl read allocates the requested size up front, and fails with ENOMEM at 4 MiB."""

ABSENT_ERRNOS = frozenset(
    {errno.ENOENT, errno.ENOTDIR, errno.ENODEV, errno.ENXIO, errno.EINVAL, errno.EOPNOTSUPP}
)
"""The attribute does not exist or does not apply (``speed`` of a link that is down is EINVAL).
Permission and I/O errors are excluded: they leave the fact unknown."""


class HostFiles(Record):
    root: str = "/"
    data_directory: str = "/"

    def path(self, path: str) -> str:
        """Return *path* under the configured root of the host's file system."""
        return os.path.join(self.root, path.lstrip("/"))

    def read(self, path: str) -> str:
        """Read a text file. Raises OSError, with EFBIG beyond :data:`MAX_FILE_BYTES`."""
        data = b""
        descriptor = os.open(self.path(path), os.O_RDONLY | os.O_CLOEXEC)
        try:
            while chunk := os.read(descriptor, CHUNK_BYTES):
                data += chunk
                if len(data) > MAX_FILE_BYTES:
                    raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), path)
        finally:
            os.close(descriptor)
        return data.decode("utf-8", "replace")

    def read_optional(self, path: str) -> str | None:
        """Return a file's stripped text, or None if it does not exist or does not apply."""
        try:
            return self.read(path).strip()
        except OSError as exc:
            if exc.errno in ABSENT_ERRNOS:
                return None
            raise

    def exists(self, path: str) -> bool:
        return os.path.exists(self.path(path))

    def list(self, path: str) -> list[str]:
        """Return the sorted names in a directory, or [] if it does not exist."""
        try:
            return sorted(os.listdir(self.path(path)))
        except OSError as exc:
            if exc.errno in ABSENT_ERRNOS:
                return []
            raise

    def link_name(self, path: str) -> str | None:
        """Return the base name of a symlink's target, or None if there is no such link."""
        try:
            return os.path.basename(os.readlink(self.path(path)))
        except OSError as exc:
            if exc.errno in ABSENT_ERRNOS:
                return None
            raise
