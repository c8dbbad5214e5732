"""Finds this host's QEMU processes, identified by pid and start time; pid files can be stale."""

from __future__ import annotations

import os
from pathlib import Path

import trio

from novacron.record import Record
from novacron.system.system_calls import pidfd_open


class Process(Record):
    """A running QEMU."""

    vm_id: str  # its -uuid, whichever UUID the guest sees
    pid: int
    started: int  # clock ticks since boot


async def list_running() -> list[Process]:
    """Return every running QEMU with a UUID on its command line, whoever started it."""
    return await trio.to_thread.run_sync(_scan_proc)


async def command_line(process: Process) -> str:
    """Return the arguments of a process, separated by NUL; empty if they cannot be read."""
    try:
        return os.fsdecode(await trio.Path(f"/proc/{process.pid}/cmdline").read_bytes())
    except OSError:
        return ""


def start_time(pid: int) -> int | None:
    """Return a process's start time in clock ticks since boot; None if exited or a zombie."""
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return None
    # The name, in parentheses, may hold anything.
    fields = text[text.rindex(b")") + 2 :].split()
    return None if fields[0] in (b"Z", b"X") else int(fields[19])


def is_visible(pid: int) -> bool:
    """Return whether /proc shows process *pid*; with hidepid= it hides other users' processes."""
    try:
        return start_time(pid) is not None
    except PermissionError:
        return False


def is_frozen(pid: int) -> bool:
    """Return whether a signal has stopped process *pid*, as the launcher's watchdog does."""
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return False
    return text.rpartition(b")")[2].split()[0] == b"T"


def is_realtime(pid: int) -> bool:
    """Return whether process *pid* has a real-time priority."""
    try:
        text = Path(f"/proc/{pid}/stat").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return False
    return int(text.rpartition(b")")[2].split()[38]) in (os.SCHED_FIFO, os.SCHED_RR)


def is_running(pid: int, started: int) -> bool:
    """Return whether the process with this pid and start time is still running."""
    return start_time(pid) == started


async def wait_for_exit(pid: int, started: int) -> None:
    """Wait for a process to exit, even if it is not our child."""
    try:
        descriptor = pidfd_open(pid)
    except ProcessLookupError:
        await trio.lowlevel.checkpoint()
        return
    try:
        # Checked after opening the pidfd, so that pid reuse cannot mislead.
        if is_running(pid, started):
            await trio.lowlevel.wait_readable(descriptor)
        else:
            await trio.lowlevel.checkpoint()
    finally:
        os.close(descriptor)


def _scan_proc() -> list[Process]:
    """Scan /proc for QEMU processes. Blocks: a host may have thousands of processes."""
    found = []
    for entry in os.listdir("/proc"):
        if not entry.isdecimal():
            continue
        try:
            with open(f"/proc/{entry}/cmdline", "rb", buffering=0) as file:
                arguments = file.readall().split(b"\0")
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
        program = os.path.basename(arguments[0])
        # RHEL and old Debian name it qemu-kvm or kvm.
        if not (program.startswith(b"qemu") or program == b"kvm") or b"-uuid" not in arguments:
            continue
        vm = arguments[arguments.index(b"-uuid") + 1].decode(errors="replace")
        started = start_time(int(entry))
        if started is not None:
            found.append(Process(vm, int(entry), started))
    return found
