"""A mark in a guest's RAM, which tells a VM that went on from one that was booted again."""

from __future__ import annotations

from functools import lru_cache

import psutil

from tests.vm.qemu.mappings import guest_ram

_ADDRESS = 16 * 1024 * 1024


@lru_cache
def _mark_address(qemu: psutil.Process) -> int:
    """The search is slow, and RAM does not move. A later process with the same pid is not equal."""
    return guest_ram(qemu.pid).address + _ADDRESS


def write_mark(pid: int, mark: int) -> None:
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        memory.seek(_mark_address(psutil.Process(pid)))
        memory.write(mark.to_bytes(4))


def read_mark(pid: int) -> int:
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        memory.seek(_mark_address(psutil.Process(pid)))
        return int.from_bytes(memory.read(4))
