"""The content of disks: written through QEMU's block layer, read back without the product or QEMU."""

from __future__ import annotations

import os
import struct
import subprocess
import tempfile
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import zstandard

BLOCK_BYTES = 32 * 1024
"""Half a qcow2 cluster, so that a write has to copy the other half from the backing file."""
_OFFSET_MASK = 0x00FF_FFFF_FFFF_FE00
_ZSTD = 1 << 3
_COMPRESSED, _ZERO = 1 << 62, 1


class Content(NamedTuple):
    """Each block is filled with one byte value."""

    size_bytes: int
    blocks: tuple[tuple[int, int], ...] = ()
    """Index and value of those that are not zero. A block of mixed bytes has a negative checksum."""

    def written(self, index: int, value: int) -> Content:
        return _content(self.size_bytes, dict(self.blocks) | {index: value})

    def __repr__(self) -> str:
        return f"{self.size_bytes // 1024}K{dict(self.blocks)}"


def _content(size_bytes: int, values: dict[int, int]) -> Content:
    kept = (one for one in values.items() if one[1] and one[0] * BLOCK_BYTES < size_bytes)
    return Content(size_bytes, tuple(sorted(kept)))


def _values(data: bytes, first_index: int = 0) -> dict[int, int]:
    found = {}
    for index, start in enumerate(range(0, len(data), BLOCK_BYTES), first_index):
        block = data[start : start + BLOCK_BYTES]
        found[index] = block[0] if block == block[:1] * len(block) else -1 - zlib.crc32(block)
    return found


def content_of(raw: bytes) -> Content:
    return _content(len(raw), _values(raw))


class Reader:
    """Reads raw and qcow2 files, each once: make a new one after every change."""

    def __init__(self, locate: Callable[[Path], Path]) -> None:
        self._locate = locate
        self._read: dict[Path, tuple[Content, tuple[Path, ...]]] = {}

    def content(self, path: Path) -> Content:
        return self._cached(path)[0]

    def chain(self, path: Path) -> tuple[Path, ...]:
        """*path* and its backing files."""
        return self._cached(path)[1]

    def _cached(self, path: Path) -> tuple[Content, tuple[Path, ...]]:
        path = self._locate(Path(os.path.normpath(path)))
        if path not in self._read:
            self._read[path] = self._parse(path)
        return self._read[path]

    def _parse(self, path: Path) -> tuple[Content, tuple[Path, ...]]:
        data = path.read_bytes()
        if not data.startswith(b"QFI\xfb"):
            return content_of(data), (path,)
        name_at, name_length, bits, size, _, _, l1_at = struct.unpack_from(">QIIQIIQ", data, 8)
        (incompatible,) = struct.unpack_from(">Q", data, 72)
        assert not incompatible & ~_ZSTD, (
            f"{path} is corrupt, or uses qcow2 features {incompatible:#x}"
        )
        values, below = {}, ()
        if name_at:
            name = Path(data[name_at:][:name_length].decode())
            # The name may lead through the VM's directory, which has moved to the trash.
            if path.parent.parent.name == "trash" and name.parent.name != "images":
                name = Path(name.name)
            backing, below = self._cached(path.parent / name)
            values = dict(backing.blocks)
        cluster = 1 << bits
        # The disks are so small that one L2 table maps all of each.
        l2_at = struct.unpack_from(">Q", data, l1_at)[0] & _OFFSET_MASK
        entries = struct.unpack_from(f">{-(-size // cluster)}Q", data, l2_at) if l2_at else ()
        for number, entry in enumerate(entries):
            if entry & _COMPRESSED:
                start = entry & ((1 << (70 - bits)) - 1)
                if incompatible & _ZSTD:
                    stored = zstandard.ZstdDecompressor().stream_reader(data[start:]).read(cluster)
                else:
                    stored = zlib.decompressobj(-15).decompress(data[start:], cluster)
            elif entry & _ZERO:
                stored = b""
            elif start := entry & _OFFSET_MASK:
                stored = data[start : start + cluster]
            else:
                continue
            values |= _values(stored.ljust(cluster, b"\0"), number * cluster // BLOCK_BYTES)
        return _content(size, values), (path, *below)


def write_command(index: int, value: int, flushed: bool = False) -> str:
    options = ("-f " if flushed else "") + (f"-P {value}" if value else "-z")
    return f"write -q {options} {index * BLOCK_BYTES} {BLOCK_BYTES}"


def write_file(path: Path, image_format: str, index: int, value: int) -> None:
    """Fill a block of a stopped VM's disk."""
    command = ["qemu-io", "-f", image_format, "-c", write_command(index, value), str(path)]
    done = subprocess.run(command, capture_output=True, text=True)
    assert not done.returncode, f"cannot write to {path}: {done.stdout}{done.stderr}"


def as_qcow2(raw: bytes, compressed: bool) -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        source, target = Path(directory, "raw"), Path(directory, "qcow2")
        source.write_bytes(raw)
        options = ["-f", "raw", "-O", "qcow2", *(["-c"] if compressed else [])]
        subprocess.run(["qemu-img", "convert", *options, source, target], check=True)
        return target.read_bytes()
