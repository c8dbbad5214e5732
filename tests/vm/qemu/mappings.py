"""A guest's RAM as the kernel shows it, found without asking QEMU or the node."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple


class Mapping(NamedTuple):
    address: int
    flags: set[str]
    """As in smaps: ``sh`` is shared, ``mg`` is offered to KSM."""
    resident_bytes: int
    may_get_huge_pages: bool


def guest_ram(pid: int) -> Mapping:
    size_kib = re.findall(rb"\0-m\0size=(\d+)K", Path(f"/proc/{pid}/cmdline").read_bytes())[0]
    found = []
    for text in re.split(r"\n(?=[0-9a-f]+-)", Path(f"/proc/{pid}/smaps").read_text()):
        kib = {name: int(value) for name, value in re.findall(r"(\w+): +(\d+) kB", text)}
        flags = text.rpartition("VmFlags:")[2].split()
        # QEMU keeps guest memory from its child processes.
        if kib["Size"] == int(size_kib) and "dc" in flags:
            address = int(text.partition("-")[0], 16)
            huge = re.search(r"THPeligible:\s+1", text) is not None
            found.append(Mapping(address, set(flags), kib["Rss"] << 10, huge))
    [mapping] = found
    return mapping
