"""A guest in one sector that writes to its disk 250 times a second, and the pauses that it meets.

It prints a mark after each completed write. So the marks cease while the VM is stopped, while
QEMU's main loop is blocked, and while a job holds the disk's requests back.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.harness import BenchError
from novacron.units import KIB, MIB

MARK = b"#"
WRITES_PER_SECOND = 250
SECTOR_BYTES = 512
CLUSTER_BYTES = 64 * KIB
CLUSTERS = 4096
AREA = range(MIB, MIB + CLUSTERS * CLUSTER_BYTES)
"""Where it writes: the first sector of each cluster, then the second, so no write hides a lost one."""
_POLL_SECONDS = 0.002
_TIMEOUT_SECONDS = 300.0

_CODE = bytes.fromhex(
    "6631db"  # 7c00  xor ebx, ebx        the number of the write
    "8edb"  # 7c03  mov ds, bx
    "89d5"  # 7c05  mov bp, dx          the boot drive
    "b034e643"  # 7c07  out 0x43, 0x34
    "b8a512"  # 7c0b  mov ax, 4773        250 timer interrupts a second
    "e64088e0e640"  # 7c0e  out 0x40, al and ah
    "fbf4"  # 7c14  sti; hlt
    "6689d8"  # 7c16  mov eax, ebx
    "6625ff0f0000"  # 7c19  and eax, 4095       the cluster
    "66c1e007"  # 7c1f  shl eax, 7
    "6689d9"  # 7c23  mov ecx, ebx
    "66c1e90c"  # 7c26  shr ecx, 12
    "6683e17f"  # 7c2a  and ecx, 127        the sector in it
    "67668d840800080000"  # 7c2e  lea eax, [eax+ecx+2048]
    "66a3887c"  # 7c37  mov [0x7c88], eax   where to write
    "66a30080"  # 7c3b  mov [0x8000], eax   and what
    "be807c"  # 7c3f  mov si, 0x7c80      the disk address packet
    "b80043"  # 7c42  mov ax, 0x4300      extended write
    "89ea"  # 7c45  mov dx, bp
    "cd13"  # 7c47  int 0x13
    "720a"  # 7c49  jc 0x7c55
    "baf803"  # 7c4b  mov dx, 0x3f8       the serial port
    f"b0{MARK.hex()}ee"  # 7c4e  out dx, MARK
    "6643"  # 7c51  inc ebx
    "ebbf"  # 7c53  jmp 0x7c14
    # SCSI reports a resize by rejecting one command, which the BIOS does not repeat.
    "c6064a7cfe"  # 7c55  mov [0x7c4a], -2    from now on, an error ends the marks
    "c706827c0100"  # 7c5a  mov [0x7c82], 1     the BIOS has reset the number of sectors
    "ebdd"  # 7c60  jmp 0x7c3f
)
_PACKET = bytes.fromhex("1000 0100 0080 0000")  # one sector, from 0000:8000


def _boot_sector(code: bytes) -> bytes:
    return code.ljust(SECTOR_BYTES - 2, b"\0") + b"\x55\xaa"


WRITING_GUEST = _boot_sector(_CODE.ljust(0x80, b"\0") + _PACKET)
IDLE_GUEST = _boot_sector(bytes.fromhex("f4ebfd"))  # hlt, without end


def check_writes(area: Path, marks: int) -> None:
    """Raise BenchError unless *area*, a raw copy of ``AREA``, has the first *marks* writes."""
    with area.open("rb") as file:
        for number in range(min(marks, len(AREA) // SECTOR_BYTES)):
            sector, cluster = divmod(number, CLUSTERS)
            offset = cluster * CLUSTER_BYTES + sector * SECTOR_BYTES
            found = int.from_bytes(os.pread(file.fileno(), 4, offset), "little")
            if found != (AREA.start + offset) // SECTOR_BYTES:
                raise BenchError(f"write {number + 1} of the guest's {marks} is lost")


class Marks:
    """Follows a VM's console logs, one for each node on which it may run."""

    def __init__(self, logs: Sequence[Path]) -> None:
        self._logs = logs
        self._sizes = [0] * len(logs)
        self._polled_at = self._marked_at = time.monotonic()
        self.longest_pause_seconds = 0.0

    def poll(self, now: float) -> bool:
        """Return whether the guest has written since the call before."""
        # A migration puts the earlier log before the new one, which is no sign of life.
        most = 8 + 2 * WRITES_PER_SECOND * (now - self._polled_at)
        before, self._sizes = self._sizes, [_size_bytes(log) for log in self._logs]
        self._polled_at = now
        if any(0 < new - old <= most for old, new in zip(before, self._sizes, strict=True)):
            self._marked_at = time.monotonic()
            return True
        # Only silence that was seen counts, so a late poll makes no pause.
        self.longest_pause_seconds = max(self.longest_pause_seconds, now - self._marked_at)
        return False

    def wait(self) -> None:
        """Wait for the next mark."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        self.poll(time.monotonic())
        while not self.poll(time.monotonic()):
            if time.monotonic() > deadline:
                raise BenchError("the guest does not write")
            time.sleep(_POLL_SECONDS)


def _size_bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


@contextlib.contextmanager
def watching(logs: Sequence[Path]) -> Iterator[Marks]:
    """Measure the pauses from a mark before the block to a mark after it."""
    marks, ended = Marks(logs), threading.Event()

    def follow() -> None:
        while not ended.wait(_POLL_SECONDS):
            marks.poll(time.monotonic())

    # The firmware prints too.
    while not any(log.exists() and MARK * 2 in log.read_bytes() for log in logs):
        marks.wait()
    marks.wait()
    marks.longest_pause_seconds = 0.0
    thread = threading.Thread(target=follow)
    thread.start()
    try:
        yield marks
    finally:
        ended.set()
        thread.join()
    marks.wait()
