"""Keeps the RAM size of an emulated guest when its memory goes from QEMU 8 or older to a newer one.

``command_line.memory_bytes`` pads the RAM for those versions only, and QEMU loads no memory of
another size.
"""

from __future__ import annotations

from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm

MIB = 1024 * 1024


async def running_bytes(guest: Guest) -> int:
    """Return the RAM size of a running QEMU, which may be older than the installed one."""
    return int((await guest.execute("query-memory-size-summary"))["base-memory"])


def is_padded(size_bytes: int) -> bool:
    return size_bytes % MIB != 0


def incoming_is_padded(vm: Vm) -> bool:
    """Return whether the memory that *vm* awaits, by migration or from a snapshot, is padded."""
    if vm.move is not None and vm.move.is_arriving:
        return vm.move.padded_ram
    return any(one.padded_ram for one in vm.snapshots if one.id == vm.current)
