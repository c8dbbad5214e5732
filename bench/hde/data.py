"""Data sets for the encoding benchmark, regenerated for each run from a seed.

`libraries` depends on the host's shared libraries, and guest RAM differs on every run.
"""

from __future__ import annotations

import itertools
import os
import random
import shutil
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from bench.harness import BenchError
from bench.hde import disk_image, guest_memory
from bench.hde.log_text import log_text

MIB = 1 << 20
PAGE_BYTES = 4096
WORD_BYTES = 8
LIBRARY_DIRS = (Path("/usr/lib"), Path("/usr/local/lib"), Path("/lib64"))
PHASES = ("logs", "random", "libraries", "zeros")
NAMES = (
    "libraries",
    "logs",
    "random",
    "zeros",
    "sparse",
    "guest-memory",
    "dirty-8",
    "dirty-64",
    "dirty-256",
    "image-v2",
    "phases",
)
_PIECE_BYTES = 256 * 1024
"""Read from one library at a time: a typical run in RAM, and small enough to mix within a few MiB.
"""
_SAMPLE_BYTES = 64 * 1024
"""Size of each guest RAM sample; RAM has runs of zeros and libraries several MiB long."""
_EXTENT_BYTES = MIB
_SPARSE_STRIDE = 4
"""One in this many extents of `sparse` holds data; the rest are holes."""
_MASK_COUNT = 4
"""Number of 1 MiB XOR masks used in rotation. Reuse does not help a codec: chunks are encoded
separately, and the same mask over different content gives different bytes."""


@dataclass(frozen=True, slots=True)
class Dataset:
    name: str
    size: int
    source: Path
    base: Path | None = None
    """The version that the receiver already has, of the same size."""
    sparse: bool = False
    """Sent with its holes."""
    note: str = ""


class DatasetGenerator:
    """Generates data sets in one directory, which the caller removes."""

    def __init__(self, directory: Path, seed: int = 1, kernel: Path | None = None) -> None:
        self._directory = directory
        self._seed = seed
        self._kernel = kernel
        self._memory: Path | None = None

    def generate(self, name: str, size: int) -> Dataset:
        """Generate data set *name* of *size* bytes (at most the guest's RAM), or raise BenchError."""
        if name not in NAMES:
            raise BenchError(f"unknown data set {name!r}: expected one of {', '.join(NAMES)}")
        if size % MIB or size < len(PHASES) * MIB:
            raise BenchError(
                f"data set size must be a whole number of MiB, at least {len(PHASES)}, not {size} bytes"
            )
        folder = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=self._directory))
        try:
            return self._write_dataset(name, size, folder)
        except BaseException:
            shutil.rmtree(folder, ignore_errors=True)
            raise

    def discard(self, data: Dataset) -> None:
        shutil.rmtree(data.source.parent)

    def _write_dataset(self, name: str, size: int, folder: Path) -> Dataset:
        source, base = folder / "source", folder / "base"
        match name:
            case "libraries" | "logs" | "random" | "zeros":
                _write(source, size, BLOCKS[name](self._seed))
            case "sparse":
                write_sparse(source, size, self._seed)
                return Dataset(name, size, source, sparse=True)
            case "phases":
                part = size // len(PHASES)
                with source.open("wb") as file:
                    for phase in PHASES:
                        _fill(file, part, BLOCKS[phase](self._seed))
                note = f"{part // MIB} MiB each of {', '.join(PHASES)}, in this order"
                return Dataset(name, part * len(PHASES), source, note=note)
            case "guest-memory":
                size = self._sample_guest_ram(source, size)
            case "image-v2":
                content = BLOCKS["libraries"](self._seed)
                note = disk_image.write_images(base, source, size, content, self._seed)
                return Dataset(name, size, source, base=base, note=note)
            case _:
                words = int(name.removeprefix("dirty-"))
                size = self._sample_guest_ram(base, size)
                write_dirty(source, base, words, self._seed)
                return Dataset(name, size, source, base=base)
        return Dataset(name, size, source)

    def _sample_guest_ram(self, path: Path, size: int) -> int:
        """Write evenly spaced samples of guest RAM to *path*, and return the bytes written."""
        if self._memory is None:
            memory = self._directory / "memory"
            guest_memory.capture_guest_ram(memory, BLOCKS["libraries"](self._seed), self._kernel)
            self._memory = memory
        whole = self._memory.stat().st_size // _SAMPLE_BYTES
        count = min(size // _SAMPLE_BYTES, whole)
        with self._memory.open("rb") as memory_file, path.open("wb") as file:
            for number in range(count):
                memory_file.seek(number * whole // count * _SAMPLE_BYTES)
                file.write(memory_file.read(_SAMPLE_BYTES))
        return count * _SAMPLE_BYTES


def _write(path: Path, size: int, blocks: Iterator[bytes]) -> None:
    with path.open("wb") as file:
        _fill(file, size, blocks)


def _fill(file: BinaryIO, size: int, blocks: Iterator[bytes]) -> None:
    while size > 0:
        size -= file.write(next(blocks)[:size])


def library_blocks(seed: int) -> Iterator[bytes]:
    """Yield shuffled blocks of the host's shared libraries forever; raise BenchError if none."""
    found: list[tuple[str, int]] = []
    for root in LIBRARY_DIRS:
        for folder, _, names in os.walk(root):
            for name in names:
                path = os.path.join(folder, name)
                if ".so" in name and os.path.isfile(path) and not os.path.islink(path):
                    size = os.path.getsize(path)
                    found += [(path, at) for at in range(0, size - _PIECE_BYTES + 1, _PIECE_BYTES)]
    if not found:
        raise BenchError("no shared libraries below " + ", ".join(map(str, LIBRARY_DIRS)))
    found.sort()
    random.Random(f"libraries {seed}").shuffle(found)
    for path, at in itertools.cycle(found):
        with open(path, "rb") as file:
            file.seek(at)
            yield file.read(_PIECE_BYTES)


def random_blocks(seed: int) -> Iterator[bytes]:
    source = random.Random(f"random {seed}")
    while True:
        yield source.randbytes(MIB)


def zero_blocks(seed: int) -> Iterator[bytes]:
    del seed
    return itertools.repeat(bytes(MIB))


BLOCKS: dict[str, Callable[[int], Iterator[bytes]]] = {
    "libraries": library_blocks,
    "logs": log_text,
    "random": random_blocks,
    "zeros": zero_blocks,
}


def write_sparse(path: Path, size: int, seed: int) -> None:
    """Write a sparse file with one randomly placed MiB of data in every four."""
    blocks, places = library_blocks(seed), random.Random(f"sparse {seed}")
    with path.open("wb") as file:
        for begin in range(0, size, _SPARSE_STRIDE * _EXTENT_BYTES):
            at = begin + places.randrange(_SPARSE_STRIDE) * _EXTENT_BYTES
            if at < size:
                file.seek(at)
                _fill(file, min(_EXTENT_BYTES, size - at), blocks)
        file.truncate(size)


def write_dirty(path: Path, base: Path, words: int, seed: int) -> None:
    """Copy *base* with *words* words per page randomized, as incompressible guest writes."""
    masks = [
        _random_mask(random.Random(f"dirty {words} {seed} {n}"), words) for n in range(_MASK_COUNT)
    ]
    with base.open("rb") as before, path.open("wb") as after:
        for mask in itertools.cycle(masks):
            block = before.read(MIB)
            if not block:
                return
            changed = int.from_bytes(block, "little") ^ mask
            after.write(changed.to_bytes(MIB, "little")[: len(block)])


def _random_mask(source: random.Random, words: int) -> int:
    mask = bytearray(MIB)
    for page in range(0, MIB, PAGE_BYTES):
        for word in source.sample(range(PAGE_BYTES // WORD_BYTES), words):
            at = page + word * WORD_BYTES
            mask[at : at + WORD_BYTES] = source.randrange(1, 1 << 64).to_bytes(WORD_BYTES, "little")
    return int.from_bytes(mask, "little")
