"""Checks of the launcher, and of the sandbox that it gives each VM."""

from __future__ import annotations

import contextlib
import os
import pwd
import signal
import tempfile
import uuid
from pathlib import Path
from typing import Final

import trio

from novacron.orchestration.checks.doctor.findings import (
    LAUNCHER_UNIT,
    Finding,
    from_error,
    ok,
    skipped,
    warning,
)
from novacron.pacing import stalls
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmError, VmUnresponsiveError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu import loopback_guard
from novacron.vm.qemu.launcher import Launch, Launcher

TIMEOUT_SECONDS: Final = 5.0
"""Much shorter than the client's own timeout, which allows for a launcher restart."""
KILL_SECONDS: Final = 2.0

NEEDS_LAUNCHER: Final = skipped("launcher.needed", "not checked: needs the launcher")


class ProbeResult(Record):
    output: str
    limited: bool
    """Whether the launcher could set the memory and CPU limits of its control group."""


async def probe(
    launcher: Launcher, *argv: str, directory: Path | None = None, preload: int | None = None
) -> ProbeResult:
    """Run a short program in QEMU's sandbox, with write access to *directory*. Raises VmError."""
    # The launcher forgets a process with this prefix when it exits, so a crash leaves no entry.
    id = f"output-{uuid.uuid4()}"
    launch = Launch(
        id, argv, str(directory or "/"), memory_max=256 * MIB, cpu_max=1.0, preload=preload
    )
    if directory is not None:
        await launcher.grant_access(str(directory))
    with tempfile.TemporaryFile(buffering=0) as output:
        try:
            child = await launcher.start_with_output(launch, output.fileno())
            await launcher.processes.wait_for_exit(child.pid, child.started)
        except trio.Cancelled:
            with trio.move_on_after(KILL_SECONDS, shield=True), contextlib.suppress(VmError):
                await launcher.kill(id, signal.SIGKILL)
            raise
        text = os.pread(output.fileno(), 4096, 0).decode(errors="replace")
    return ProbeResult(text.strip(), child.limited)


async def _ping(launcher: Launcher) -> tuple[int, int]:
    """Return the running launcher's version and the uid of its VMs. Raises VmError."""
    with stalls.move_on_after(TIMEOUT_SECONDS):
        return await launcher.hello()
    raise VmUnresponsiveError(
        "the launcher is not running or hangs, so no VM can start",
        why=f"no response on {launcher.socket} within {TIMEOUT_SECONDS:g} s",
    )


async def is_reachable(launcher: Launcher) -> bool:
    """Return whether the launcher responds; only its own check reports a failure."""
    try:
        await _ping(launcher)
    except VmError:
        return False
    return True


async def vm_user(launcher: Launcher) -> str:
    """Return the name of the user that QEMU runs as."""
    _, uid = await launcher.hello()
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


async def check_launcher_running(launcher: Launcher) -> Finding:
    try:
        running, uid = await _ping(launcher)
    except VmError as exc:
        return from_error(
            "launcher.unreachable",
            exc,
            "check why the launcher stopped, and start it",
            f"journalctl -u {LAUNCHER_UNIT} -n 20",
            f"systemctl restart {LAUNCHER_UNIT}",
        )
    installed = await launcher.installed_version()
    if running < installed:
        return warning(
            "launcher.outdated",
            f"the launcher runs version {running}, but version {installed} is installed",
            "reload the launcher; VMs keep running",
            f"systemctl reload {LAUNCHER_UNIT}",
        )
    user = await vm_user(launcher)
    if uid == os.geteuid():
        return warning(
            "launcher.same_user",
            f"VMs run as the node's own user {user}, who owns the cluster's keys",
            "for production, install NovaCron as a service, which runs VMs as novacron-vm",
        )
    return ok(f"version {running}, runs VMs as {user}")


async def check_cgroup_limits(launcher: Launcher) -> Finding:
    if not await is_reachable(launcher):
        return NEEDS_LAUNCHER
    if (await probe(launcher, "true")).limited:
        return ok("each VM has a cgroup with memory and CPU limits")
    return warning(
        "cgroups.no_limits",
        "VMs get no memory and CPU limits, so one QEMU can starve the host",
        f"boot with cgroup v2 (systemd.unified_cgroup_hierarchy=1), and run {LAUNCHER_UNIT} "
        "with Delegate=yes",
    )


async def check_watchdog_priority(launcher: Launcher) -> Finding:
    if not await is_reachable(launcher):
        return NEEDS_LAUNCHER
    if launcher.processes.is_realtime(await launcher.pid()):
        return ok("has real-time priority, to freeze fail-over VMs in time")
    if not launcher.is_service:
        return skipped(
            "watchdog.no_service",
            "has no real-time priority; without its unit, it asks at the first fail-over VM",
        )
    return warning(
        "watchdog.no_priority",
        "the watchdog has no real-time priority, so an overloaded host may freeze a fail-over VM late",
        f"reload this release's {LAUNCHER_UNIT}; if its log shows a refusal, use a kernel "
        "without real-time group scheduling, or give the container CAP_SYS_NICE",
        f"systemctl reload {LAUNCHER_UNIT}",
        f"journalctl -u {LAUNCHER_UNIT} -n 20",
    )


async def check_landlock_enforced(launcher: Launcher) -> Finding:
    if not await is_reachable(launcher):
        return NEEDS_LAUNCHER
    # Any user may list the root directory, unless Landlock forbids it.
    if "Permission denied" in (await probe(launcher, "ls", "/")).output:
        return ok("is in effect: a trial could not list the root directory")
    return warning(
        "landlock.off",
        "Landlock is not in effect, so a compromised QEMU could open other VMs' disks",
        "boot Linux 5.13 or newer with landlock in its lsm= list; in a container, allow the "
        "landlock_* system calls",
    )


async def check_loopback_guard(launcher: Launcher, hypervisor: Hypervisor) -> Finding:
    if not await is_reachable(launcher):
        return NEEDS_LAUNCHER
    qemu = hypervisor.last_qemu
    with loopback_guard.opened_library() as library:
        if library is None:
            why, remedy = f"{loopback_guard.LIBRARY} is missing", "reinstall NovaCron"
        elif not await loopback_guard.can_preload(launcher):
            why, remedy = "the launcher is outdated", f"reload {LAUNCHER_UNIT}"
        elif qemu is not None and await trio.to_thread.run_sync(_is_static, qemu.path):
            why, remedy = f"{qemu.path} is linked statically", "use the distribution's QEMU"
        else:
            maps = await probe(launcher, "grep", "memfd:", "/proc/self/maps", preload=library)
            if "memfd:loopback-guard" in maps.output:
                return ok("guests on the user network cannot reach it, unless their VM allows it")
            why, remedy = f"the guard does not load: {maps.output}", "allow executable memfds"
    return warning(
        "loopback.open",
        f"guests on the user network can reach the host's loopback: {why}",
        f"{remedy}, and restart the VMs",
    )


def _is_static(program: str) -> bool:
    """Return whether *program* is a binary that names no dynamic loader. Blocks."""
    with contextlib.suppress(OSError), open(program, "rb") as file:
        header = file.read(65536)
        return header.startswith(b"\x7fELF") and b"/ld-" not in header
    return False
