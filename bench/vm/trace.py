"""VM traces: the creation time, size and lifetime of each VM."""

from __future__ import annotations

import lzma
import random
from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import inf
from pathlib import Path

from bench.harness import BenchError
from novacron.record import Record

INCLUDED = Path(__file__).parents[1] / "data" / "azure_v1_vm" / "v1.dev.txt.xz"
SEPARATOR = "|"
"""Separates batches; a batch is the VMs that one customer created at once."""


class Vm(Record):
    created: float
    """In seconds."""
    ended: float
    """Infinite if the VM was still running at the end of the trace."""
    cpus: float
    memory_gb: float
    rank: int = 0
    """The VM's position in its batch."""


def read(path: Path) -> Sequence[Sequence[Vm]]:
    """Read the batches of VMs from the size trace *path*.

    Lifetimes are in ``NAME.c*.txt`` in the same directory; ``flav_map.txt`` and
    ``*interval_map.txt`` decode both. Any file may be compressed (``.xz``). Raises BenchError if
    one is missing or invalid.
    """
    stem = path.name.removesuffix(".xz").removesuffix(".txt")
    try:
        sizes = {
            key: (float(cpus), float(memory))
            for size, key in _read_pairs(_find_sibling(path, "flav_map.txt"))
            for cpus, memory in [size.split(",")]
        }
        lifetimes = _read_lifetimes(_find_sibling(path, "*interval_map.txt"))
        lines = zip(
            _read_pairs(path), _read_pairs(_find_sibling(path, f"{stem}.c*.txt")), strict=True
        )
        return [
            [
                Vm(float(time), float(time) + _parse_lifetime(lived, lifetimes), *sizes[size], rank)
                for rank, (size, lived) in enumerate(batch)
            ]
            for (time, made), (_, lives) in lines
            for batch in _split_batches(made.split(","), lives.split(","))
        ]
    except (OSError, EOFError, lzma.LZMAError, ValueError, KeyError) as exc:
        raise BenchError(f"{path} is not a valid VM trace: {exc!r}") from exc


def sample(batches: Sequence[Sequence[Vm]], share: float, seed: int) -> list[Vm]:
    """Return the VMs of a random fraction *share* of the batches."""
    rng = random.Random(seed)
    return [vm for batch in batches if rng.random() < share for vm in batch]


def _find_sibling(path: Path, pattern: str) -> Path:
    for found in sorted(path.parent.glob(pattern)) + sorted(path.parent.glob(pattern + ".xz")):
        return found
    raise FileNotFoundError(f"{pattern} not found in the trace's directory")


def _read_pairs(path: Path) -> Iterator[tuple[str, str]]:
    with lzma.open(path, "rt") if path.suffix == ".xz" else path.open() as lines:
        for line in lines:
            if line.strip():
                first, _, second = line.strip().partition(" ")
                yield first, second


def _read_lifetimes(path: Path) -> dict[int, float]:
    """Return the midpoint in seconds of each lifetime interval, by interval number."""
    found = defaultdict(list)
    for seconds, interval in _read_pairs(path):
        found[int(interval)].append(float(seconds))
    # The resolution is five minutes: a lifetime of 0 means less than that.
    return {interval: (min(of) + max(of) + 300) / 2 for interval, of in found.items()}


def _parse_lifetime(word: str, lifetimes: dict[int, float]) -> float:
    return inf if word[0] == "C" else lifetimes[int(word[1:])]


def _split_batches(
    sizes: Sequence[str], lives: Sequence[str]
) -> Iterator[Sequence[tuple[str, str]]]:
    batch: list[tuple[str, str]] = []
    for size, lived in zip(sizes, lives, strict=True):
        if size == SEPARATOR:
            yield batch
            batch = []
        elif size:
            batch.append((size, lived))
    yield batch
