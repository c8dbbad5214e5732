"""``python -m tests.guest.self_test_plants DIRECTORY …``: a node whose host has a fault for as long
as a file of that fault's name is in DIRECTORY."""

from __future__ import annotations

import mmap
import runpy
import struct
import sys
from pathlib import Path
from typing import Any

import trio

from novacron.orchestration.migration.takeover import Takeover
from novacron.vm.qemu import cpu_probe
from novacron.vm.qemu.launcher import Launch, Launcher
from tests.model.plants import _replace

PAGE_BYTES = mmap.PAGESIZE
WORD = 2**64 - 1


def is_noise_of_the_guest(page: bytes) -> bool:
    """`memory fill` writes successive values of xorshift64, and later changes only a few of them."""
    value, following = struct.unpack_from("<QQ", page)
    value ^= value << 13 & WORD
    value ^= value >> 7
    return bool(following) and following == value ^ (value << 17 & WORD)


def drop_a_page(pid: int) -> None:
    """Leave one page as QEMU has it before any arrives. Linux hands out its highest pages first."""
    lines = Path(f"/proc/{pid}/maps").read_text().splitlines()
    areas = [
        [int(end, 16) for end in line.split()[0].split("-")] for line in lines if " rw-" in line
    ]
    first, end = max(areas, key=lambda area: area[1] - area[0])
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        for address in range(end - PAGE_BYTES, first, -64 * PAGE_BYTES):
            memory.seek(address)
            if is_noise_of_the_guest(memory.read(16)):
                memory.seek(address)
                memory.write(bytes(PAGE_BYTES))
                return


def plant(directory: Path) -> None:
    take_over, start = Takeover._take_over, Launcher.start_with_output

    async def without_a_page(self: Any, arrival: Any, vm: Any, guest: Any) -> None:
        if await trio.Path(directory, "dropped-page").exists():
            await trio.to_thread.run_sync(drop_a_page, guest.process.pid)
        await take_over(self, arrival, vm, guest)

    async def without_aes(self: Any, launch: Launch, log: int) -> Any:
        argv = [*launch.argv]
        if "-cpu" in argv and await trio.Path(directory, "no-aes").exists():
            argv[argv.index("-cpu") + 1] += ",-aes"
        return await start(self, launch._replace(argv=tuple(argv)), log)

    _replace(Takeover, "_take_over", without_a_page)
    _replace(Launcher, "start_with_output", without_aes)
    _replace(cpu_probe, "REMEMBERED_SECONDS", 0.0)


if __name__ == "__main__":
    plant(Path(sys.argv.pop(1)))
    runpy.run_module("novacron.boot", run_name="__main__")
