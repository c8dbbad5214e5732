"""Builds the guest of ``virtio_load.c``, and gives it commands."""

from __future__ import annotations

import socket
import time
from pathlib import Path
from typing import NamedTuple, Self

from guest.build import GuestError, run

TIMEOUT_SECONDS = 300.0
READY = b"ready\n"
MEMORY_BYTES = 128 * 1024**2
_OPTIONS = "-m32 -march=i686 -O2 -ffreestanding -fno-pic -fno-stack-protector -fcf-protection=none"
# An emulator checks every write to a page that has code.
_LAYOUT = """ENTRY(start) SECTIONS { . = 0x100000; .text : { *(.boot) *(.text*) *(.rodata*) }
. = ALIGN(4096); .data : { *(.data*) *(.bss*) } /DISCARD/ : { *(.note*) *(.eh_frame) } }"""


class Counters(NamedTuple):
    completed: int
    failed: int
    unannounced: int
    """Requests that QEMU has finished, and whose interrupt has not come."""


def build_kernel(folder: Path) -> Path:
    """Return a file for QEMU's ``-kernel``. Raises GuestError."""
    code, layout, kernel = (folder / f"virtio-load{suffix}" for suffix in (".o", ".ld", ""))
    layout.write_text(_LAYOUT)
    run("cc", *_OPTIONS.split(), "-c", "-o", str(code), str(Path(__file__).with_suffix(".c")))
    run("ld", "-melf_i386", "-T", str(layout), "-o", str(kernel), str(code))
    return kernel


def open_console(console: Path, log: Path | None = None) -> LoadGuest:
    """Connect to the guest's serial port. One that may still boot needs the *log* of that port."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while log and not (log.exists() and READY in log.read_bytes()):
        if time.monotonic() > deadline:
            raise GuestError(f"The guest has not booted; see {log}")
        time.sleep(0.02)
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(console))
        return LoadGuest(connection.dup())


class LoadGuest:
    """Owns the *connection* to the serial port of a guest that has printed :data:`READY`."""

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(TIMEOUT_SECONDS)
        self._connection = connection
        self._lines = connection.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._lines.close()
        self._connection.close()

    def ask(self, command: str = "?") -> Counters:
        """Send a command of ``virtio_load.c``. Raises GuestError once a request has failed."""
        self._connection.sendall(f"{command}\n".encode())
        if not (line := self._lines.readline()):
            raise GuestError("QEMU has ended")
        counters = Counters(*map(int, line.split()))
        if counters.failed:
            raise GuestError(f"{counters.failed} of the guest's requests have failed")
        return counters
