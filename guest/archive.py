"""Writer for initramfs archives (cpio "newc"), including device nodes, without root."""

from __future__ import annotations

import stat
from dataclasses import dataclass, field


@dataclass
class Archive:
    """An in-memory cpio archive. Paths have no leading slash."""

    _parts: list[bytes] = field(default_factory=list)
    _names: set[str] = field(default_factory=set)

    def add_directory(self, path: str) -> None:
        """Add a directory and any missing parents."""
        if path and path not in self._names:
            self.add_directory(path.rpartition("/")[0])
            self._add(path, stat.S_IFDIR | 0o755)

    def add_file(self, path: str, data: bytes, *, executable: bool = False) -> None:
        self.add_directory(path.rpartition("/")[0])
        self._add(path, stat.S_IFREG | (0o755 if executable else 0o644), data)

    def add_symlink(self, path: str, target: str) -> None:
        self.add_directory(path.rpartition("/")[0])
        self._add(path, stat.S_IFLNK | 0o777, target.encode())

    def add_character_device(self, path: str, major: int, minor: int) -> None:
        self.add_directory(path.rpartition("/")[0])
        self._add(path, stat.S_IFCHR | 0o600, device=(major, minor))

    def __contains__(self, path: str) -> bool:
        return path in self._names

    def finish(self) -> bytes:
        """Append the trailer and return the archive. Nothing may be added afterwards."""
        self._add("TRAILER!!!", 0)
        return b"".join(self._parts)

    def _add(
        self, path: str, mode: int, data: bytes = b"", *, device: tuple[int, int] = (0, 0)
    ) -> None:
        self._names.add(path)
        name = path.encode(errors="surrogateescape") + b"\0"
        # inode, mode, uid, gid, nlink, mtime, size, dev (2), rdev (2), name size, checksum
        numbers = (len(self._names), mode, 0, 0, 1, 0, len(data), 0, 0, *device, len(name), 0)
        header = b"070701" + b"".join(b"%08X" % number for number in numbers) + name
        self._parts += [_pad_to_4_bytes(header), _pad_to_4_bytes(data)]


def _pad_to_4_bytes(data: bytes) -> bytes:
    return data + b"\0" * (-len(data) % 4)
