"""Reaches a guest's RAM from outside its QEMU, through descriptors that the launcher opens.

RAM is private to QEMU, so that it gets huge pages and reading it allocates nothing. It is shared
memory if an earlier release started the VM, or if the host forbids access to other processes.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import trio

from novacron.system.guest_ram import GuestRam, RamBlock
from novacron.units import KIB
from novacron.vm.errors import VmError, VmNotFoundError
from novacron.vm.qemu import ram_blocks
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.launcher import Launcher
from novacron.vm.qemu.processes import Process

OVERCOMMIT_MODE = Path("/proc/sys/vm/overcommit_memory")
PAGE_MAP_ENTRY_BYTES = 8
PAGE_MAP_USED = 3 << 62  # in memory or in swap

_PRIVATE_ANONYMOUS_MAPPING = re.compile(
    r"^([0-9a-f]+)-([0-9a-f]+) rw-p 0+ 00:00 0\b.*\n((?:[A-Z].*\n)*)", re.MULTILINE
)


def needs_noreserve() -> bool:
    """Return whether the kernel would refuse a guest larger than the host, and can be told not to."""
    try:
        return OVERCOMMIT_MODE.read_text().strip() == "0"
    except OSError:
        return False


@contextlib.asynccontextmanager
async def _proc_files(launcher: Launcher, process: Process) -> AsyncIterator[list[int]]:
    """Yield descriptors of the process's ``mem``, ``pagemap`` and ``smaps``."""
    with contextlib.ExitStack() as stack:
        descriptors = []
        for name in ("mem", "pagemap", "smaps"):
            descriptors.append(await launcher.open_proc_file(process, name))
            stack.callback(os.close, descriptors[-1])
        yield descriptors


async def why_unreachable(launcher: Launcher, process: Process) -> str:
    """Return why pages could not be written into the private RAM of *process*; else empty."""
    try:
        async with _proc_files(launcher, process):
            return ""
    except VmError as exc:
        # A QEMU that has exited has a reason of its own, which its start reports.
        is_running = launcher.processes.is_running(process.pid, process.started)
        return (exc.why or exc.what) if is_running else ""


@contextlib.asynccontextmanager
async def open_ram(launcher: Launcher, guest: Guest) -> AsyncIterator[tuple[GuestRam, int]]:
    """Yield the guest's RAM and how many bytes of it are allocated. Raises VmError."""
    async with contextlib.AsyncExitStack() as stack:
        try:
            memory = await launcher.open_memory(guest.id)
        except VmNotFoundError:
            files = await stack.enter_async_context(_proc_files(launcher, guest.process))
            found = await _locate_private_ram(guest, *files)
        else:
            stack.callback(os.close, memory)
            status = os.fstat(memory)
            found = GuestRam(memory, status.st_size), status.st_blocks * 512
        yield found


async def _locate_private_ram(
    guest: Guest, memory: int, page_map: int, smaps: int
) -> tuple[GuestRam, int]:
    """Ask QEMU where its RAM is, and check that against the kernel's list of its mappings."""
    guest_addresses = await ram_blocks.query(guest)
    blocks = [
        block._replace(address=await _host_address(guest, block.name, guest_address))
        for block, guest_address in guest_addresses.items()
    ]
    mappings = await trio.to_thread.run_sync(_read, smaps)
    used_bytes = 0
    for block in blocks:
        if (size := allocated_bytes(mappings, block.address, block.size_bytes)) is None:
            raise VmError(
                f"cannot find the RAM of {guest.name}",
                why=f"QEMU has no private mapping of {block.size_bytes} bytes at {block.address:#x}",
            )
        used_bytes += size
    # In another pid namespace the number means a different process.
    pid = guest.process.pid if guest.is_alive else 0
    table = tuple(blocks) if len(blocks) > 1 else ()
    end = ram_blocks.end_bytes(blocks)
    return GuestRam(memory, end, blocks[0].address, pid, page_map, table), used_bytes


async def _host_address(guest: Guest, name: str, guest_address: int) -> int:
    command = {"command-line": f"gpa2hva {guest_address:#x}"}
    answer = await guest.execute("human-monitor-command", command)
    if (found := re.search(rf"\({re.escape(name)}\) is 0x([0-9a-f]+)", str(answer))) is None:
        raise VmError(f"cannot find the RAM of {guest.name}", why=f"QEMU answered {answer!r:.200}")
    return int(found[1], 16)


def _read(descriptor: int) -> str:
    with open(descriptor, errors="replace", closefd=False) as file:
        with contextlib.suppress(ProcessLookupError):
            return file.read()
        return ""


def allocated_bytes(smaps: str, address: int, size_bytes: int) -> int | None:
    """Return the allocated size of the private anonymous mapping with these bounds, if there is one."""
    for start, end, figures in _PRIVATE_ANONYMOUS_MAPPING.findall(smaps):
        # QEMU puts a guard page behind RAM, and aligns its start.
        if int(start, 16) == address and 0 <= int(end, 16) - address - size_bytes < _page_bytes():
            return sum(map(int, re.findall(r"^(?:Rss|Swap): +(\d+)", figures, re.MULTILINE))) * KIB
    return None


def read_samples(ram: GuestRam, sample_bytes: int, step_bytes: int) -> Iterator[bytes]:
    """Yield evenly spaced pieces of RAM, except unallocated ones. Blocks; raises OSError."""
    for block in ram.blocks or [RamBlock("", 0, ram.size_bytes, ram.address)]:
        for offset in range(-block.offset_bytes % step_bytes, block.size_bytes, step_bytes):
            address = block.address + offset
            # A read would map the zero page there, and the guest might then get no huge page.
            if not ram.address or _is_allocated(ram, address):
                yield os.pread(
                    ram.descriptor, min(sample_bytes, block.size_bytes - offset), address
                )


def _is_allocated(ram: GuestRam, address: int) -> bool:
    position = address // _page_bytes() * PAGE_MAP_ENTRY_BYTES
    entry = os.pread(ram.page_map, PAGE_MAP_ENTRY_BYTES, position)
    return bool(int.from_bytes(entry, sys.byteorder) & PAGE_MAP_USED)


def _page_bytes() -> int:
    return os.sysconf("SC_PAGE_SIZE")
