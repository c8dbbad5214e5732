"""A mark in a guest's RAM, which tells a VM that went on from one that was booted again."""

from __future__ import annotations

from tests.vm.qemu.mappings import guest_ram

_ADDRESS = 16 * 1024 * 1024


def write_mark(pid: int, mark: int) -> None:
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        memory.seek(guest_ram(pid).address + _ADDRESS)
        memory.write(mark.to_bytes(4))


def read_mark(pid: int) -> int:
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        memory.seek(guest_ram(pid).address + _ADDRESS)
        return int.from_bytes(memory.read(4))
