"""A mark in a guest's RAM, which tells a VM that went on from one that was booted again."""

from __future__ import annotations

from novacron.vm.qemu.command_line import MEMORY_DESCRIPTOR

_ADDRESS = 16 * 1024 * 1024


def write_mark(pid: int, mark: int) -> None:
    with open(f"/proc/{pid}/fd/{MEMORY_DESCRIPTOR}", "r+b", buffering=0) as memory:
        memory.seek(_ADDRESS)
        memory.write(mark.to_bytes(4))


def read_mark(pid: int) -> int:
    with open(f"/proc/{pid}/fd/{MEMORY_DESCRIPTOR}", "rb", buffering=0) as memory:
        memory.seek(_ADDRESS)
        return int.from_bytes(memory.read(4))
