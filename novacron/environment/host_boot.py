"""Identifies the host's current boot, as opposed to the node's."""

from __future__ import annotations

import os
from contextlib import suppress

from novacron.environment.host_files import HostFiles
from novacron.pacing import clock


def host_boot_id(host: HostFiles) -> str | None:
    """Return the kernel's boot id; a container has one of its own."""
    with suppress(OSError):
        return host.read("/proc/sys/kernel/random/boot_id").strip()
    return None


def host_uptime_seconds(host: HostFiles) -> float:
    """Return the age of process 1: in a container, the kernel's uptime is that of its host."""
    started = 0.0
    with suppress(OSError):  # Hidden by hidepid of proc(5).
        ticks = host.read("/proc/1/stat").rpartition(")")[2].split()[19]
        started = int(ticks) / os.sysconf("SC_CLK_TCK")
    return clock.boot() - started
