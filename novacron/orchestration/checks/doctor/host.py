"""Checks of the host's kernel and service manager: huge pages, clock, shutdown."""

from __future__ import annotations

import re
from typing import Final

import trio

from novacron.environment.host_files import HostFiles as Host
from novacron.environment.probes import system
from novacron.errors import NativeError
from novacron.orchestration.checks.doctor.findings import Finding, ok, skipped, warning

HUGE_PAGES: Final = "/sys/kernel/mm/transparent_hugepage/enabled"
PTRACE_SCOPE: Final = "/proc/sys/kernel/yama/ptrace_scope"
SHUTDOWN_UNITS: Final = {
    "novacron-guests.service": "a host shutdown powers off every guest without warning",
    "novacron-drain.service": "no VM migrates away before a host shutdown",
}
"""The units that act when they are stopped, and the consequence if each is inactive."""


def own_unit(host: Host) -> str | None:
    """Return the NovaCron systemd service that this process runs in, if any."""
    groups = host.read_optional("/proc/self/cgroup") or ""
    found = re.search(r"/system\.slice/(novacron[^/\n]*\.service)$", groups, re.MULTILINE)
    return found[1] if found else None


async def check_huge_pages(host: Host) -> Finding:
    """Check that guest RAM can use transparent huge pages."""
    choices = await trio.to_thread.run_sync(host.read_optional, HUGE_PAGES)
    chosen = re.search(r"\[(\w+)\]", choices or "")
    if chosen is None:
        return skipped("huge_pages.unsupported", "this kernel has no transparent huge pages")
    if chosen[1] != "never":
        scope = (await trio.to_thread.run_sync(host.read_optional, PTRACE_SCOPE) or "").strip()
        if scope in ("2", "3"):
            return warning(
                "huge_pages.shared",
                f"kernel.yama.ptrace_scope is {scope}, so a VM that migrates here gets shared memory, "
                "normally without huge pages, until its next start",
                "set kernel.yama.ptrace_scope to 1 in /etc/sysctl.d, and reboot",
            )
        return ok(f"guest memory can use huge pages (transparent_hugepage is {chosen[1]})")
    file = "/etc/tmpfiles.d/novacron-huge-pages.conf"
    return warning(
        "huge_pages.off",
        "guest memory gets no huge pages (transparent_hugepage is never), which slows large VMs",
        "allow huge pages for programs that ask, as QEMU does; VMs get them at their next start",
        f"echo 'w {HUGE_PAGES} - - - - madvise' > {file}",
        f"systemd-tmpfiles --create {file}",
    )


async def check_clock_synchronised(host: Host) -> Finding:
    try:
        clock = await trio.to_thread.run_sync(system.probe_clock, host)
    except NativeError as exc:
        return skipped(
            "clock.unreadable",
            f"cannot read the clock's status, as is usual in a container: {exc.why}",
        )
    if isinstance(clock, dict) and clock["synchronised"]:
        return ok("synchronised by a time service")
    return warning(
        "clock.unsynchronised",
        "no time service synchronises the clock; certificates, tokens and guests rely on it",
        "install a time service, such as chrony or systemd-timesyncd, and let it reach its servers",
        "apt install chrony",
    )


async def check_shutdown(host: Host, unit: str | None) -> Finding:
    """Check that the units which stop or migrate VMs at host shutdown are active."""
    if unit is None:
        return skipped(
            "shutdown.no_service", "not a systemd service: stop VMs before the host shuts down"
        )
    # systemd has this link while a unit is active, if it has run a command at its start, as those
    # of earlier releases did not. Querying systemd needs D-Bus, which may be missing.
    inactive = [
        name
        for name in SHUTDOWN_UNITS
        if not await trio.Path(host.path(f"/run/systemd/units/invocation:{name}")).is_symlink()
    ]
    if not inactive:
        return ok("guests are shut down or migrated before the host shuts down")
    names = " ".join(inactive)
    return warning(
        "shutdown.inactive",
        "; ".join(
            f"{name} has not been started with this release's unit file; unless it is still active "
            f"from an earlier release, {SHUTDOWN_UNITS[name]}"
            for name in inactive
        ),
        "install the current units if they are missing, and start them",
        f"systemctl unmask {names} && systemctl restart {names}",
    )
