"""Makes the memory that a destination is about to allocate equally cheap for every method.

Where this host is itself a VM with free page reporting, Linux returns free memory to the hypervisor
after two seconds, and its next use takes ten times as long. Plain QEMU starts soon enough to get what
the previous migration has freed; a node, which mirrors a disk first, mostly does not.
"""

from __future__ import annotations

import mmap
import time

from novacron.units import MIB

HUGE_PAGE_BYTES = 2 * MIB
REPORTING_DELAY_SECONDS = 2.2


def warm_free_memory(size_bytes: int) -> None:
    """Leave so much free memory that stays backed for the next two seconds."""
    with mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS) as memory:
        memory.madvise(mmap.MADV_HUGEPAGE)
        for offset in range(0, size_bytes, HUGE_PAGE_BYTES):
            memory[offset] = 1
        # A report that is already due would take this memory too.
        time.sleep(REPORTING_DELAY_SECONDS)
