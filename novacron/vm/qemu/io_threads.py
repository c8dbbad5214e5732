"""Which disks can have an I/O thread of their own, and why the others cannot. Pure.

To pause, QEMU waits until a disk has no request in flight, and then closes the descriptor that raises
its interrupt (``virtio_blk_stop_ioeventfd``). From 8.2 on, an I/O thread that finishes requests to
a file or a block device writes to that descriptor only at the end of the batch (``defer_call``),
when they no longer count as in flight. If the main thread is quicker, the interrupt is lost, under KVM
too, and the guest waits for that disk for ever. librbd's requests finish outside such a batch.

QEMU 7.2 loses nothing, but aborts when an NBD client of a disk in an I/O thread disconnects, as one
does after each backup and each round of replication. ``tests/guest/disk_pauses.py`` shows all this.
"""

from __future__ import annotations

from typing import Final

from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Disk, Hardware
from novacron.vm.storage.pools import Pools

FIRST_VERSION: Final = (10, 0)
"""The oldest QEMU that has passed those tests."""
WHY_NOT_IN_POOL: Final = (
    "outside Ceph, I/O threads are not safe: QEMU can lose an I/O thread's interrupt when the "
    "VM pauses, and the guest would wait for that disk for ever"
)


def object_id(disk: Disk) -> str:
    return f"io-{disk.slot}"


def pool_takes_them(pools: Pools, name: str) -> bool:
    return any(pool.name == name and pool.capabilities.takes_io_threads for pool in pools.all())


def why_none(disk: Disk, pools: Pools, version: tuple[int, int]) -> str:
    """Return why *disk* cannot have an I/O thread in a QEMU of that *version*, if so."""
    if disk.kind != "disk" or disk.bus != "virtio":
        return "only virtio disks can have I/O threads"
    if version < FIRST_VERSION:
        return (
            f"I/O threads need QEMU {FIRST_VERSION[0]} and a disk in Ceph, and this QEMU is "
            f"{version[0]}.{version[1]}; with them, an older QEMU can abort when a backup or a copy ends"
        )
    return "" if pool_takes_them(pools, disk.pool) else WHY_NOT_IN_POOL


def has_one(hardware: Hardware, disk: Disk, pools: Pools, version: tuple[int, int]) -> bool:
    """Return whether *disk* gets an I/O thread. A VM that can have none still runs."""
    return hardware.io_threads and not why_none(disk, pools, version)


def count(hardware: Hardware, pools: Pools, version: tuple[int, int]) -> int:
    return sum(has_one(hardware, disk, pools, version) for disk in hardware.disks)


def why_not_any(hardware: Hardware, pools: Pools, version: tuple[int, int]) -> str:
    """Return why *hardware* asks for I/O threads in vain, for all its disks; or an empty string."""
    reasons = [why_none(disk, pools, version) for disk in hardware.disks if disk.kind == "disk"]
    return "; ".join(dict.fromkeys(reasons)) if hardware.io_threads and all(reasons) else ""


def check_any(hardware: Hardware, pools: Pools, version: tuple[int, int], what: str) -> None:
    """Raise VmUnavailableError with the reason of :func:`why_not_any`."""
    if why := why_not_any(hardware, pools, version):
        raise VmUnavailableError(
            what,
            why=why,
            remedy=f"omit --io-threads, or use virtio disks in Ceph with QEMU {FIRST_VERSION[0]}",
        )
