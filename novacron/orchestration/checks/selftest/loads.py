"""The loads of ``native/loads/``, and the arguments with which both sides run them. Pure."""

from __future__ import annotations

from typing import Final, Literal

from novacron.units import MIB

VERSION: Final = 1
"""That of ``native/loads/main.c``. The rates of two versions cannot be compared."""
ROUNDS: Final = 3
"""The median counts."""
MILLISECONDS: Final = 400
NETWORK_MILLISECONDS: Final = 1000
"""Longer, because TCP needs a while to reach its rate."""
AREA_BYTES: Final = 256 * MIB
"""The loads on a disk stay within it, however fast they write."""
RATE_PATTERN: Final = r"[0-9]{1,15}\.[0-9]"

ComputeLoad = Literal["cpu", "hashing", "memory-copy", "memory-random"]
DiskLoad = Literal["random-read", "random-write", "sequential-read", "sequential-write"]
Load = Literal[ComputeLoad, DiskLoad, "send"]


def compute_arguments(load: ComputeLoad) -> list[str]:
    return [load, str(MILLISECONDS)]


def fill_arguments(path: str) -> list[str]:
    return ["fill", path, str(AREA_BYTES // MIB)]


def disk_arguments(load: DiskLoad, path: str) -> list[str]:
    return [load, str(MILLISECONDS), path, str(AREA_BYTES // MIB)]


def send_arguments(address: str, port: int, wait_seconds: float = 0) -> list[str]:
    return ["send", str(NETWORK_MILLISECONDS), address, str(port), f"{wait_seconds:.0f}"]
