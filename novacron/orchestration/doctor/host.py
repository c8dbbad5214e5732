"""Checks of the host's kernel and service manager: huge pages, clock, shutdown."""

from __future__ import annotations

import os
import re
from typing import Final

import trio

from novacron.environment.machine import Machine as Host
from novacron.environment.probes import system
from novacron.errors import NativeError
from novacron.orchestration.doctor.findings import DRAIN_UNIT, Finding, ok, skipped, warning

SHMEM_HUGE_PAGES: Final = "/sys/kernel/mm/transparent_hugepage/shmem_enabled"


def own_unit(host: Host) -> str | None:
    """NovaCron's systemd service that this process runs in; None where it was started otherwise."""
    groups = host.read_if_there("/proc/self/cgroup") or ""
    found = re.search(r"/system\.slice/(novacron[^/\n]*\.service)$", groups, re.MULTILINE)
    return found[1] if found else None


async def check_huge_pages(host: Host) -> Finding:
    """Guest memory is shared memory, for which the better-known file ``enabled`` does not count."""
    choices = await trio.to_thread.run_sync(host.read_if_there, SHMEM_HUGE_PAGES)
    chosen = re.search(r"\[(\w+)\]", choices or "")
    if chosen is None:
        return skipped("huge_pages.unsupported", "this kernel has no transparent huge pages")
    if chosen[1] not in ("never", "deny"):
        return ok(f"guest memory can use them (shmem_enabled is {chosen[1]})")
    file = "/etc/tmpfiles.d/novacron-huge-pages.conf"
    return warning(
        "huge_pages.off",
        f"guest memory gets no huge pages (shmem_enabled is {chosen[1]}), which slows large VMs",
        "allow them for programs that ask, as QEMU does; VMs get them at their next start",
        f"echo 'w {SHMEM_HUGE_PAGES} - - - - advise' > {file}",
        f"systemd-tmpfiles --create {file}",
    )


async def check_clock(host: Host) -> Finding:
    try:
        clock = await trio.to_thread.run_sync(system.clock, host)
    except NativeError as exc:
        return skipped(
            "clock.unreadable", f"its state cannot be read, as in a container: {exc.why}"
        )
    if isinstance(clock, dict) and clock["synchronised"]:
        return ok("synchronised by a time service")
    return warning(
        "clock.unsynchronised",
        "no time service keeps the clock right; certificates, tokens and guests rely on it",
        "install one, such as chrony or systemd-timesyncd, and let it reach its servers",
        "apt install chrony",
    )


async def check_shutdown(host: Host, unit: str | None) -> Finding:
    """*unit* is the systemd service that runs the node, if one does."""
    if unit is None:
        return skipped(
            "shutdown.no_service", "not a systemd service: stop VMs before the host shuts down"
        )
    # systemd keeps this link while a unit is active. Asking it would take D-Bus, which may be absent.
    link = host.path(f"/run/systemd/units/invocation:{DRAIN_UNIT}")
    if await trio.to_thread.run_sync(os.path.lexists, link):
        return ok("guests are shut down or migrated before the host shuts down")
    return warning(
        "shutdown.inactive",
        f"{DRAIN_UNIT} is not active, so a host shutdown cuts the power of every guest",
        "start it",
        f"systemctl unmask {DRAIN_UNIT} && systemctl start {DRAIN_UNIT}",
    )
