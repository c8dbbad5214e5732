"""Capture the RAM of a small VM that has booted and run a workload, as test data."""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from bench.harness import ROOT, BenchError
from bench.hde.log_text import log_text
from bench.processes import MeasuredProcess, find_program

MEMORY_BYTES = 256 << 20
"""Guest RAM size; equals the data set size on the fast links."""
KERNEL_DIRS = (ROOT / ".lab/kernel/boot", Path("/boot"))
"""Where ``make lab`` unpacks a kernel, and where the host's kernel is installed."""
_READY_MARKER = "the guest's memory is filled"
_BOOT_SECONDS = 120.0
"""An emulated vCPU on a busy host needs about a quarter of this."""
_PIECE_BYTES = 256 * 1024
_LIBRARY_PIECES = 160
_LOG_PIECES = 12
_INIT = f"""#!/bin/busybox sh
bin=/bin/busybox
$bin mkdir -p /proc /sys /tmp
$bin mount -t proc proc /proc
$bin mount -t sysfs sysfs /sys
$bin mount -t tmpfs tmpfs /tmp
# Memory of processes that stay, text that was read and sorted, and pages that were free again.
$bin awk 'BEGIN {{ for (i = 0; i < 60000; i++) a[i] = i * i " record " i; while (1) system("{{0}}") }}' &
$bin cat /data/* | $bin md5sum >/tmp/sum
$bin head -c 4000000 /data/log | $bin sort >/tmp/sorted
$bin gzip -c /tmp/sorted >/tmp/sorted.gz
$bin rm /tmp/sorted.gz
echo "{_READY_MARKER}" >/dev/console
while :; do $bin sleep 1000; done
""".replace("{0}", "/bin/busybox sleep 1000")


def find_kernel(given: Path | None = None) -> Path:
    """Return *given* or the newest readable kernel, or raise BenchError."""
    if given is not None:
        if not os.access(given, os.R_OK):
            raise BenchError(f"cannot read kernel {given}")
        return given
    for folder in KERNEL_DIRS:
        found = [path for path in sorted(folder.glob("vmlinuz-*")) if os.access(path, os.R_OK)]
        if found:
            return found[-1]
    raise BenchError(
        f"no guest kernel found in {KERNEL_DIRS[0]}; run make lab or pass --kernel FILE"
    )


def capture_guest_ram(path: Path, content: Iterator[bytes], kernel: Path | None = None) -> None:
    """Boot a guest whose file system holds *content*, run a workload, and save its RAM to *path*.

    Raises BenchError if QEMU, a static busybox or a kernel is missing, or the guest does not boot.
    """
    qemu = find_program("qemu-system-x86_64", "qemu-system-x86")
    busybox = Path(find_program("busybox", "busybox-static"))
    image = find_kernel(kernel)
    with tempfile.TemporaryDirectory(dir=path.parent) as folder:
        initial = Path(folder, "initial")
        initial.write_bytes(_build_initramfs(busybox, content))
        console = Path(folder, "console")
        memory = f"memory-backend-file,id=memory,size={MEMORY_BYTES},mem-path={path},share=on"
        command = [qemu, "-accel", "tcg", "-m", f"{MEMORY_BYTES >> 20}", "-nodefaults"]
        command += ["-machine", "pc,memory-backend=memory", "-object", memory, "-display", "none"]
        command += ["-serial", f"file:{console}", "-kernel", str(image), "-initrd", str(initial)]
        command += ["-append", "console=ttyS0 quiet panic=-1", "-no-reboot"]
        with MeasuredProcess(command) as guest:
            deadline = time.monotonic() + _BOOT_SECONDS
            while not console.exists() or _READY_MARKER not in console.read_text(errors="replace"):
                if guest.wait_exited(0.1) or time.monotonic() > deadline:
                    output = console.read_text(errors="replace") if console.exists() else ""
                    raise BenchError(
                        f"the guest did not boot with {image}:\n{(guest.output() + output)[-2000:]}"
                    )


def _build_initramfs(busybox: Path, content: Iterator[bytes]) -> bytes:
    text = log_text(0)
    files = [
        ("bin", 0o40755, b""),
        ("data", 0o40755, b""),
        ("dev", 0o40755, b""),
        ("init", 0o100755, _INIT.encode()),
        ("bin/busybox", 0o100755, busybox.read_bytes()),
        ("data/log", 0o100644, b"".join(next(text) for _ in range(_LOG_PIECES))),
        *(
            (f"data/library{number}", 0o100644, next(content)[:_PIECE_BYTES])
            for number in range(_LIBRARY_PIECES)
        ),
    ]
    parts = [_cpio_entry(number, *file) for number, file in enumerate(files, 1)]
    return b"".join([*parts, _cpio_entry(0, "TRAILER!!!", 0, b"")])


def _cpio_entry(number: int, name: str, mode: int, data: bytes) -> bytes:
    """Encode one file of a "newc" cpio archive, as in the kernel's buffer-format.rst."""
    links = 2 if mode & 0o40000 else 1
    fields = [number, mode, 0, 0, links, 0, len(data), 0, 0, 0, 0, len(name) + 1, 0]
    head = ("070701" + "".join(f"{field:08X}" for field in fields)).encode() + name.encode() + b"\0"
    return head + bytes(-len(head) % 4) + data + bytes(-len(data) % 4)


def can_boot_guest() -> bool:
    """Return whether a kernel, QEMU and busybox are installed; the boot may still fail."""
    try:
        find_kernel()
    except BenchError:
        return False
    return all(shutil.which(name) for name in ("qemu-system-x86_64", "busybox"))
